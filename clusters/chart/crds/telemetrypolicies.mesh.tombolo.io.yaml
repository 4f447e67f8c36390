# Written by `cargo run -p tombolo-kubernetes --example crds`; change the types, not this file.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: telemetrypolicies.mesh.tombolo.io
spec:
  group: mesh.tombolo.io
  names:
    kind: TelemetryPolicy
    listKind: TelemetryPolicyList
    plural: telemetrypolicies
    singular: telemetrypolicy
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.targetRefs[0].name
      name: Target
      type: string
    - jsonPath: .status.conditions[?(@.type=="Accepted")].status
      name: Accepted
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    - jsonPath: .status.conditions[?(@.type=="Accepted")].message
      name: Message
      priority: 1
      type: string
    name: v1alpha1
    schema:
      openAPIV3Schema:
        properties:
          spec:
            properties:
              accessLog:
                properties:
                  calls:
                    enum:
                    - All
                    - Errors
                    - None
                    type: string
                  format:
                    enum:
                    - JSON
                    - Text
                    type: string
                type: object
              tracing:
                properties:
                  collector:
                    minLength: 1
                    type: string
                  percent:
                    type: number
                type: object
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
