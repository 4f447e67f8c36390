package main

import (
	"errors"
	"flag"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"

	"sigs.k8s.io/gateway-api-conformance-images/echo-basic/grpc"
	"sigs.k8s.io/gateway-api-conformance-images/echo-basic/tcpserver"
)

// ports are the arguments of the suite's Deployments.
type ports struct {
	http []string
	// tls are those of http that speak TLS.
	tls  map[string]bool
	grpc string
	tcp  string
}

func parsePorts(words []string) (ports, error) {
	wanted := ports{tls: map[string]bool{}}
	flags := flag.NewFlagSet("server", flag.ContinueOnError)
	flags.Func("port", "HTTP port; may be repeated", func(port string) error {
		wanted.http = append(wanted.http, port)
		return nil
	})
	flags.Func("tls", "a --port that speaks TLS", func(port string) error {
		wanted.tls[port] = true
		return nil
	})
	flags.StringVar(&wanted.grpc, "grpc", "7070", "gRPC port")
	flags.StringVar(&wanted.tcp, "tcp", "9090", "TCP port")
	flags.String("crt", "", "not used: the server has a certificate for tests")
	flags.String("key", "", "not used: the server has a key for tests")
	if err := flags.Parse(words); err != nil {
		return wanted, err
	}
	if flags.NArg() > 0 {
		return wanted, fmt.Errorf("unexpected argument %q", flags.Arg(0))
	}
	if len(wanted.http) == 0 {
		wanted.http = []string{"8080"}
	}
	return wanted, nil
}

// serve answers on all ports until SIGTERM. The servers for gRPC and TCP are those of the suite.
func (wanted ports) serve() error {
	pod, err := os.Hostname()
	if err != nil {
		return err
	}
	for _, port := range wanted.http {
		listener, err := net.Listen("tcp", ":"+port)
		if err != nil {
			return err
		}
		server := httptest.NewUnstartedServer(echo(pod))
		server.Listener.Close()
		server.Listener = listener
		if wanted.tls[port] {
			server.StartTLS()
		} else {
			server.Start()
		}
	}
	// The suite's servers read their settings from the environment.
	for name, value := range map[string]string{"POD_NAME": pod, "HTTP_PORT": wanted.grpc, "TCP_PORT": wanted.tcp} {
		if err := os.Setenv(name, value); err != nil {
			return err
		}
	}
	go tcpserver.Main()
	grpc.Main()
	return nil
}

// echo describes each request in lines of key=value, as the suite reads them.
func echo(pod string) http.Handler {
	return http.HandlerFunc(func(answer http.ResponseWriter, request *http.Request) {
		answer.Header().Set("Content-Type", "text/plain; charset=utf-8")
		var lines strings.Builder
		fmt.Fprintf(&lines, "Hostname=%s\nHost=%s\nMethod=%s\nProto=%s\nURL=%s\n",
			pod, request.Host, request.Method, request.Proto, request.RequestURI)
		for name, values := range request.Header {
			for _, value := range values {
				fmt.Fprintf(&lines, "RequestHeader=%s:%s\n", name, value)
			}
		}
		if _, err := answer.Write([]byte(lines.String())); err != nil && !errors.Is(err, http.ErrBodyNotAllowed) {
			fmt.Fprintln(os.Stderr, "answering:", err)
		}
	})
}
