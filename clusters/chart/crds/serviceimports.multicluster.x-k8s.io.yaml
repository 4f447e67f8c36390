# Written by `cargo run -p tombolo-kubernetes --example crds`; change the types, not this file.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  labels:
    multicluster.x-k8s.io/crd-schema-revision: "0"
    multicluster.x-k8s.io/release-version: v0.5.2
  name: serviceimports.multicluster.x-k8s.io
spec:
  group: multicluster.x-k8s.io
  names:
    kind: ServiceImport
    plural: serviceimports
    shortNames:
    - svcim
    - svcimport
    singular: serviceimport
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - description: The type of this ServiceImport
      jsonPath: .spec.type
      name: Type
      type: string
    - description: The VIP for this ServiceImport
      jsonPath: .spec.ips
      name: IP
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: A service imported from the clusters of a clusterset.
        properties:
          spec:
            description: How an import is used.
            properties:
              internalTrafficPolicy:
                description: "Cluster, or Local: only to endpoints on the client's own node."
                type: string
              ipFamilies:
                description: The families of this import.
                items:
                  type: string
                maxItems: 2
                type: array
              ips:
                description: >-
                  The clusterset IPs, in the order of `ipFamilies`. None when the import is
                  headless.
                items:
                  type: string
                maxItems: 2
                type: array
              ports:
                description: Ports of the clusterset IP.
                items:
                  description: A port of an import.
                  properties:
                    appProtocol:
                      description: What is spoken on it.
                      type: string
                    name:
                      description: Its name, unique within the import; none counts as a name too.
                      type: string
                    port:
                      description: Its number.
                      format: int32
                      type: integer
                    protocol:
                      description: TCP, UDP or SCTP.
                      type: string
                  required:
                  - port
                  type: object
                type: array
                x-kubernetes-list-type: atomic
              sessionAffinity:
                description: ClientIP or None.
                type: string
              sessionAffinityConfig:
                description: How ClientIP affinity works.
                properties:
                  clientIP:
                    description: Of ClientIP.
                    properties:
                      timeoutSeconds:
                        description: How long a client sticks to its endpoint, seconds.
                        format: int32
                        type: integer
                    type: object
                type: object
              trafficDistribution:
                description: A preference among endpoints, PreferClose for example.
                type: string
              type:
                description: ClusterSetIP or Headless.
                enum:
                - ClusterSetIP
                - Headless
                type: string
            required:
            - ports
            - type
            type: object
          status:
            description: Where an import comes from, and whether it can be used.
            properties:
              clusters:
                description: The clusters that offer it.
                items:
                  description: One cluster that offers an import.
                  properties:
                    cluster:
                      description: Its name, an RFC 1123 label.
                      type: string
                  required:
                  - cluster
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - cluster
                x-kubernetes-list-type: map
              conditions:
                description: Ready.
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
              endpointSliceObjects:
                description: "Whether EndpointSlices exist for this import: Present or Absent."
                enum:
                - Present
                - Absent
                type: string
            type: object
        type: object
    served: true
    storage: false
    subresources:
      status: {}
  - additionalPrinterColumns:
    - description: The type of this ServiceImport
      jsonPath: .spec.type
      name: Type
      type: string
    - description: The VIP for this ServiceImport
      jsonPath: .spec.ips
      name: IP
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1beta1
    schema:
      openAPIV3Schema:
        description: A service imported from the clusters of a clusterset.
        properties:
          spec:
            description: How an import is used.
            properties:
              internalTrafficPolicy:
                description: "Cluster, or Local: only to endpoints on the client's own node."
                type: string
              ipFamilies:
                description: The families of this import.
                items:
                  type: string
                maxItems: 2
                type: array
              ips:
                description: >-
                  The clusterset IPs, in the order of `ipFamilies`. None when the import is
                  headless.
                items:
                  type: string
                maxItems: 2
                type: array
              ports:
                description: Ports of the clusterset IP.
                items:
                  description: A port of an import.
                  properties:
                    appProtocol:
                      description: What is spoken on it.
                      type: string
                    name:
                      description: Its name, unique within the import; none counts as a name too.
                      type: string
                    port:
                      description: Its number.
                      format: int32
                      type: integer
                    protocol:
                      description: TCP, UDP or SCTP.
                      type: string
                  required:
                  - port
                  type: object
                type: array
                x-kubernetes-list-type: atomic
              sessionAffinity:
                description: ClientIP or None.
                type: string
              sessionAffinityConfig:
                description: How ClientIP affinity works.
                properties:
                  clientIP:
                    description: Of ClientIP.
                    properties:
                      timeoutSeconds:
                        description: How long a client sticks to its endpoint, seconds.
                        format: int32
                        type: integer
                    type: object
                type: object
              trafficDistribution:
                description: A preference among endpoints, PreferClose for example.
                type: string
              type:
                description: ClusterSetIP or Headless.
                enum:
                - ClusterSetIP
                - Headless
                type: string
            required:
            - ports
            - type
            type: object
          status:
            description: Where an import comes from, and whether it can be used.
            properties:
              clusters:
                description: The clusters that offer it.
                items:
                  description: One cluster that offers an import.
                  properties:
                    cluster:
                      description: Its name, an RFC 1123 label.
                      type: string
                  required:
                  - cluster
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - cluster
                x-kubernetes-list-type: map
              conditions:
                description: Ready.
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
              endpointSliceObjects:
                description: "Whether EndpointSlices exist for this import: Present or Absent."
                enum:
                - Present
                - Absent
                type: string
            type: object
        type: object
    served: true
    storage: true
    subresources:
      status: {}
