apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web, namespace: shop}
spec:
  parentRefs: [{group: "", kind: Service, name: web}]
  rules:
    - matches: [{path: {type: PathPrefix, value: /v2}}]
      filters:
        - {type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /}}}
        - {type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: x-added, value: by-route}]}}
        - {type: ResponseHeaderModifier, responseHeaderModifier: {remove: [x-mixed-case]}}
      backendRefs: [{group: mesh.tombolo.io, kind: Subset, name: web/v2}]
    - matches:
        - method: DELETE
        - headers: [{name: x-user, value: tester}]
        - queryParams: [{name: user, value: tester}]
      backendRefs: [{group: mesh.tombolo.io, kind: Subset, name: web/v2}]
    - matches: [{path: {type: PathPrefix, value: /moved}}]
      filters: [{type: RequestRedirect, requestRedirect: {path: {type: ReplaceFullPath, replaceFullPath: /new}, statusCode: 301}}]
    - matches: [{path: {type: PathPrefix, value: /mirrored}}]
      filters: [{type: RequestMirror, requestMirror: {backendRef: {group: mesh.tombolo.io, kind: Subset, name: web/v2}}}]
      backendRefs: [{group: mesh.tombolo.io, kind: Subset, name: web/v1}]
    - matches: [{path: {type: PathPrefix, value: /hangs}}]
      timeouts: {request: 300ms}
      backendRefs: [{group: mesh.tombolo.io, kind: Subset, name: web/v1}]
    - matches: [{path: {type: PathPrefix, value: /flaky}}]
      retry: {codes: [503], attempts: 3, backoff: 1ms}
      backendRefs: [{name: web, port: 8090}]
    - matches: [{path: {type: PathPrefix, value: /shared}}]
      filters: [{type: CORS, cors: {allowOrigins: ["https://shop.example"], allowMethods: [GET, PUT], maxAge: 60}}]
      backendRefs: [{group: mesh.tombolo.io, kind: Subset, name: web/v1}]
    - matches: [{path: {type: PathPrefix, value: /weighted}}]
      backendRefs:
        - {group: mesh.tombolo.io, kind: Subset, name: web/v1, weight: 75}
        - {group: mesh.tombolo.io, kind: Subset, name: web/v2, weight: 25}
    - backendRefs: [{group: mesh.tombolo.io, kind: Subset, name: web/v1}]
---
apiVersion: mesh.tombolo.io/v1alpha1
kind: TrafficPolicy
metadata: {name: web, namespace: shop}
spec:
  targetRefs: [{kind: Service, name: web}]
  subsets:
    - {name: v1, labels: {version: v1}}
    - {name: v2, labels: {version: v2}}
---
apiVersion: mesh.tombolo.io/v1alpha1
kind: TrafficPolicy
metadata: {name: grpc, namespace: shop}
spec:
  targetRefs: [{kind: Service, name: grpc}]
  retries: {attempts: 5, on: [Reset, Unavailable], methods: [POST], backoff: 20ms}
