package main

import (
	"net/netip"
	"slices"
	"strings"

	base "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	listener "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	route "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	hcm "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	tcp "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/tcp_proxy/v3"
	tls "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"

	"istio.io/istio/pilot/pkg/model"
	"istio.io/istio/pilot/pkg/networking/core"
	"istio.io/istio/pilot/pkg/networking/util"
	"istio.io/istio/pilot/pkg/serviceregistry/kube"
	"istio.io/istio/pilot/pkg/util/protoconv"
	"istio.io/istio/pkg/util/protomarshal"
	"istio.io/istio/pkg/wellknown"
)

// Responses tell which route has matched, and who has answered.
var explanations = []*base.HeaderValueOption{
	{Header: &base.HeaderValue{Key: "x-istio-route", Value: "%ROUTE_NAME%"}},
	{Header: &base.HeaderValue{Key: "x-istio-details", Value: "%RESPONSE_CODE_DETAILS%"}},
}

// listeners has, at each address, the listener to which Istio would redirect its connections.
func (s *sidecar) listeners(istio *core.ConfigGenTest, proxy *model.Proxy) (all []*listener.Listener) {
	generated := istio.Listeners(proxy)
	tables := map[string]*route.RouteConfiguration{}
	for _, table := range istio.RoutesFromListeners(proxy, generated) {
		tables[table.Name] = table
	}
	for _, address := range s.Listen {
		original := protomarshal.Clone(s.responsible(generated, address))
		chains := slices.DeleteFunc(original.FilterChains, func(chain *listener.FilterChain) bool {
			return s.Application != "" && chain.FilterChainMatch.GetDestinationPort().GetValue() != uint32(address.Port())
		})
		for _, chain := range append(chains, original.DefaultFilterChain) {
			if chain != nil {
				s.makeStatic(chain, tables)
			}
		}
		if original.DefaultFilterChain.GetName() == util.PassthroughFilterChain {
			s.actAsKubeProxy(original.DefaultFilterChain, address)
		}
		all = append(all, &listener.Listener{
			Address:            util.BuildAddress(address.Addr().String(), uint32(address.Port())),
			FilterChains:       chains,
			DefaultFilterChain: original.DefaultFilterChain,
			ListenerFilters: slices.DeleteFunc(original.ListenerFilters, func(filter *listener.ListenerFilter) bool {
				return filter.Name != wellknown.TLSInspector && filter.Name != wellknown.HTTPInspector
			}),
		})
	}
	return all
}

// responsible finds the listener for an address: its own, that of its port, or that of all other connections.
func (s *sidecar) responsible(generated []*listener.Listener, address netip.AddrPort) *listener.Listener {
	names := []string{model.VirtualInboundListenerName}
	if s.Application == "" {
		host, port, _ := strings.Cut(address.String(), ":")
		names = []string{host + "_" + port, "0.0.0.0_" + port, model.VirtualOutboundListenerName}
	}
	for _, name := range names {
		if at := slices.IndexFunc(generated, func(one *listener.Listener) bool { return one.Name == name }); at >= 0 {
			return generated[at]
		}
	}
	panic("Istio has no listener for " + address.String())
}

// makeStatic gives a chain its routes and certificates, and removes the filters that only Istio's build of Envoy has.
func (s *sidecar) makeStatic(chain *listener.FilterChain, tables map[string]*route.RouteConfiguration) {
	if chain.TransportSocket != nil {
		s.useFiles(chain.TransportSocket)
	}
	chain.Filters = slices.DeleteFunc(chain.Filters, func(filter *listener.Filter) bool { return isPrivate(filter.Name) })
	for _, filter := range chain.Filters {
		if filter.Name != wellknown.HTTPConnectionManager {
			continue
		}
		manager := &hcm.HttpConnectionManager{}
		check(filter.GetTypedConfig().UnmarshalTo(manager))
		table := manager.GetRouteConfig()
		if rds := manager.GetRds(); rds != nil {
			table = tables[rds.RouteConfigName]
		}
		table.ResponseHeadersToAdd = explanations
		manager.RouteSpecifier = &hcm.HttpConnectionManager_RouteConfig{RouteConfig: table}
		manager.HttpFilters = slices.DeleteFunc(manager.HttpFilters, func(filter *hcm.HttpFilter) bool { return isPrivate(filter.Name) })
		filter.ConfigType = &listener.Filter_TypedConfig{TypedConfig: protoconv.MessageToAny(manager)}
	}
}

// actAsKubeProxy sends the connections that Istio passes on to the address of a Service to the endpoints of that.
func (s *sidecar) actAsKubeProxy(chain *listener.FilterChain, address netip.AddrPort) {
	for _, service := range s.Services {
		if service.Spec.ClusterIP != address.Addr().String() {
			continue
		}
		host := kube.ServiceHostname(service.Name, service.Namespace, domain)
		name := model.BuildSubsetKey(model.TrafficDirectionOutbound, "", host, int(address.Port()))
		forward := &tcp.TcpProxy{StatPrefix: "kube-proxy", ClusterSpecifier: &tcp.TcpProxy_Cluster{Cluster: name}}
		chain.Filters[len(chain.Filters)-1].ConfigType = &listener.Filter_TypedConfig{TypedConfig: protoconv.MessageToAny(forward)}
	}
}

func isPrivate(filter string) bool {
	return strings.HasPrefix(filter, "istio")
}

// useFiles replaces the certificates that Istio's agent would send.
func (s *sidecar) useFiles(socket *base.TransportSocket) {
	file := func(name string) *base.DataSource {
		return &base.DataSource{Specifier: &base.DataSource_Filename{Filename: name}}
	}
	context := &tls.DownstreamTlsContext{}
	check(socket.GetTypedConfig().UnmarshalTo(context))
	context.CommonTlsContext = &tls.CommonTlsContext{
		AlpnProtocols:   context.CommonTlsContext.AlpnProtocols,
		TlsCertificates: []*tls.TlsCertificate{{CertificateChain: file(s.Certificate), PrivateKey: file(s.Key)}},
		ValidationContextType: &tls.CommonTlsContext_ValidationContext{
			ValidationContext: &tls.CertificateValidationContext{TrustedCa: file(s.Trusted)},
		},
	}
	socket.ConfigType = &base.TransportSocket_TypedConfig{TypedConfig: protoconv.MessageToAny(context)}
}
