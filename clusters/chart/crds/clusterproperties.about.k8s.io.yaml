# Written by `cargo run -p tombolo-kubernetes --example crds`; change the types, not this file.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    api-approved.kubernetes.io: https://github.com/kubernetes/enhancements/pull/3084
  name: clusterproperties.about.k8s.io
spec:
  group: about.k8s.io
  names:
    categories:
    - multicluster
    kind: ClusterProperty
    plural: clusterproperties
    singular: clusterproperty
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.value
      name: value
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: >-
          Something that identifies or describes this cluster, for tools that work across
          clusters.
        properties:
          spec:
            description: The value of a property.
            properties:
              value:
                description: Its value.
                minLength: 1
                type: string
            required:
            - value
            type: object
          status:
            description: Nothing yet.
            type: object
        type: object
    served: true
    storage: false
    subresources:
      status: {}
  - additionalPrinterColumns:
    - jsonPath: .spec.value
      name: value
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: age
      type: date
    name: v1beta1
    schema:
      openAPIV3Schema:
        description: >-
          Something that identifies or describes this cluster, for tools that work across
          clusters.
        properties:
          spec:
            description: The value of a property.
            properties:
              value:
                description: Its value.
                minLength: 1
                type: string
            required:
            - value
            type: object
          status:
            description: Nothing yet.
            type: object
        type: object
    served: true
    storage: true
    subresources:
      status: {}
