# Written by `cargo run -p tombolo-kubernetes --example crds`; change the types, not this file.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: trafficpolicies.mesh.tombolo.io
spec:
  group: mesh.tombolo.io
  names:
    kind: TrafficPolicy
    listKind: TrafficPolicyList
    plural: trafficpolicies
    singular: trafficpolicy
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
              ejection:
                properties:
                  consecutiveFailures:
                    minimum: 0.0
                    type: integer
                  enabled:
                    type: boolean
                  maxPercent:
                    minimum: 0.0
                    type: integer
                  maxTime:
                    type: string
                  time:
                    type: string
                type: object
              limits:
                properties:
                  connections:
                    minimum: 0.0
                    type: integer
                  pendingRequests:
                    minimum: 0.0
                    type: integer
                  requests:
                    minimum: 0.0
                    type: integer
                type: object
              loadBalancing:
                properties:
                  algorithm:
                    enum:
                    - LeastLatency
                    - LeastRequests
                    - RoundRobin
                    - Random
                    - ConsistentHash
                    type: string
                  hashOn:
                    properties:
                      address:
                        type: boolean
                      cookie:
                        properties:
                          lifetime:
                            type: string
                          name:
                            minLength: 1
                            type: string
                        type: object
                      header:
                        minLength: 1
                        type: string
                      query:
                        minLength: 1
                        type: string
                    type: object
                type: object
              rateLimits:
                items:
                  properties:
                    burst:
                      minimum: 0.0
                      type: integer
                    by:
                      items:
                        properties:
                          header:
                            minLength: 1
                            type: string
                          type:
                            enum:
                            - Caller
                            - Address
                            - Path
                            - Header
                            type: string
                        type: object
                      type: array
                    exceptAddresses:
                      items:
                        type: string
                      type: array
                    per:
                      type: string
                    requests:
                      minimum: 0.0
                      type: integer
                    scope:
                      enum:
                      - Sidecar
                      - Service
                      type: string
                  type: object
                type: array
              retries:
                properties:
                  attempts:
                    minimum: 0.0
                    type: integer
                  backoff:
                    type: string
                  budget:
                    properties:
                      minPerSecond:
                        minimum: 0.0
                        type: integer
                      percent:
                        type: number
                    type: object
                  codes:
                    items:
                      minimum: 0.0
                      type: integer
                    type: array
                  methods:
                    items:
                      type: string
                    type: array
                  "on":
                    items:
                      type: string
                    type: array
                type: object
              subsets:
                items:
                  properties:
                    clusters:
                      items:
                        type: string
                      type: array
                    labels:
                      additionalProperties:
                        type: string
                      type: object
                    name:
                      minLength: 1
                      type: string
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
                      - ServiceImport
                      - Gateway
                      - HTTPRoute
                      - GRPCRoute
                      - VirtualService
                      type: string
                    name:
                      minLength: 1
                      type: string
                  type: object
                type: array
              timeouts:
                properties:
                  backendRequest:
                    type: string
                  connect:
                    type: string
                  idle:
                    type: string
                  request:
                    type: string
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
