# Written by `cargo run -p tombolo-kubernetes --example crds`; change the types, not this file.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: accesspolicies.mesh.tombolo.io
spec:
  group: mesh.tombolo.io
  names:
    kind: AccessPolicy
    listKind: AccessPolicyList
    plural: accesspolicies
    singular: accesspolicy
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.targetRefs[0].name
      name: Target
      type: string
    - jsonPath: .status.conditions[?(@.type=="Accepted")].status
      name: Accepted
      type: string
    - jsonPath: .status.conditions[?(@.type=="Enforced")].status
      name: Enforced
      type: string
    - jsonPath: .spec.mtls
      name: mTLS
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    - jsonPath: .status.conditions[?(@.type=="Enforced")].message
      name: Message
      priority: 1
      type: string
    name: v1alpha1
    schema:
      openAPIV3Schema:
        properties:
          spec:
            properties:
              action:
                enum:
                - Allow
                - Deny
                - Ask
                type: string
              authorizer:
                properties:
                  address:
                    minLength: 1
                    type: string
                  failureMode:
                    enum:
                    - Deny
                    - Allow
                    type: string
                  http:
                    properties:
                      backendHeaders:
                        items:
                          type: string
                        type: array
                      path:
                        minLength: 1
                        type: string
                      responseHeaders:
                        items:
                          type: string
                        type: array
                    type: object
                  timeout:
                    type: string
                type: object
              egress:
                enum:
                - Any
                - Audit
                - Registered
                type: string
              mtls:
                enum:
                - EndToEnd
                - Strict
                - Permissive
                - Disabled
                type: string
              rules:
                items:
                  properties:
                    addresses:
                      items:
                        type: string
                      type: array
                    claims:
                      items:
                        properties:
                          name:
                            minLength: 1
                            type: string
                          values:
                            items:
                              type: string
                            type: array
                        type: object
                      type: array
                    from:
                      items:
                        properties:
                          cluster:
                            minLength: 1
                            type: string
                          namespace:
                            minLength: 1
                            type: string
                          proof:
                            enum:
                            - Certificate
                            - Address
                            type: string
                          serviceAccount:
                            minLength: 1
                            type: string
                          spiffeId:
                            minLength: 1
                            type: string
                        type: object
                      type: array
                    headers:
                      items:
                        properties:
                          name:
                            minLength: 1
                            type: string
                          values:
                            items:
                              type: string
                            type: array
                        type: object
                      type: array
                    methods:
                      items:
                        type: string
                      type: array
                    notAddresses:
                      items:
                        type: string
                      type: array
                    paths:
                      items:
                        type: string
                      type: array
                    ports:
                      items:
                        minimum: 0.0
                        type: integer
                      type: array
                  type: object
                type: array
              targetRefs:
                items:
                  properties:
                    group:
                      type: string
                    kind:
                      enum:
                      - Service
                      - Gateway
                      - HTTPRoute
                      - GRPCRoute
                      - VirtualService
                      type: string
                    name:
                      minLength: 1
                      type: string
                    sectionName:
                      minLength: 1
                      type: string
                  type: object
                type: array
              tokens:
                items:
                  properties:
                    audiences:
                      items:
                        type: string
                      type: array
                    issuer:
                      minLength: 1
                      type: string
                    jwks:
                      minLength: 1
                      type: string
                    jwksUri:
                      minLength: 1
                      type: string
                  type: object
                type: array
            type: object
          status:
            properties:
              conditions:
                items:
                  properties:
                    lastTransitionTime:
                      description: When the status last changed.
                      format: date-time
                      type: string
                    message:
                      description: For a person.
                      maxLength: 32768
                      type: string
                    observedGeneration:
                      description: The generation of the object that this speaks of.
                      format: int64
                      minimum: 0.0
                      type: integer
                    reason:
                      description: One word, or several joined by commas.
                      maxLength: 1024
                      minLength: 1
                      pattern: ^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$
                      type: string
                    status:
                      description: Whether it holds.
                      enum:
                      - "True"
                      - "False"
                      - Unknown
                      type: string
                    type:
                      description: What it speaks of.
                      maxLength: 316
                      pattern: >-
                        ^([a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*/)?(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])$
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
            type: object
        type: object
    served: true
    storage: true
    subresources:
      status: {}
