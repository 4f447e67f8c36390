# Written by `cargo run -p tombolo-kubernetes --example crds`; change the types, not this file.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  labels:
    multicluster.x-k8s.io/crd-schema-revision: "0"
    multicluster.x-k8s.io/release-version: v0.5.2
  name: serviceexports.multicluster.x-k8s.io
spec:
  group: multicluster.x-k8s.io
  names:
    kind: ServiceExport
    plural: serviceexports
    shortNames:
    - svcex
    - svcexport
    singular: serviceexport
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: The Service with the same name and namespace is offered to the other clusters.
        properties:
          spec:
            description: What a ServiceExport asks for.
            properties:
              exportedAnnotations:
                additionalProperties:
                  type: string
                description: Annotations that the imports get.
                type: object
              exportedLabels:
                additionalProperties:
                  type: string
                description: Labels that the imports get.
                type: object
            type: object
          status:
            description: What became of a ServiceExport.
            properties:
              conditions:
                description: Valid, Ready and Conflict.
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
    storage: false
    subresources:
      status: {}
  - additionalPrinterColumns:
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1beta1
    schema:
      openAPIV3Schema:
        description: The Service with the same name and namespace is offered to the other clusters.
        properties:
          spec:
            description: What a ServiceExport asks for.
            properties:
              exportedAnnotations:
                additionalProperties:
                  type: string
                description: Annotations that the imports get.
                type: object
              exportedLabels:
                additionalProperties:
                  type: string
                description: Labels that the imports get.
                type: object
            type: object
          status:
            description: What became of a ServiceExport.
            properties:
              conditions:
                description: Valid, Ready and Conflict.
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
