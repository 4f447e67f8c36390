module tombolo.test/definitions

go 1.27.0

require (
	istio.io/api v1.32.2
	sigs.k8s.io/gateway-api v1.7.1
)
