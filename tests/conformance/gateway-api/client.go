package main

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	pb "sigs.k8s.io/gateway-api-conformance-images/echo-basic/grpcechoserver"
)

// requestTimeout is the suite's own limit for a request.
const requestTimeout = 10 * time.Second

// bodyLimit is more than the server ever answers.
const bodyLimit = 1 << 20

// call is what the suite asks a pod to do: client URL --method=GET --count=500 -H 'Name:value'.
type call struct {
	url     string
	method  string
	count   int
	headers http.Header
}

func parseCall(words []string) (call, error) {
	asked := call{url: words[0], headers: http.Header{}}
	flags := flag.NewFlagSet("client", flag.ContinueOnError)
	flags.StringVar(&asked.method, "method", http.MethodGet, "HTTP method")
	flags.IntVar(&asked.count, "count", 1, "number of requests")
	flags.Func("H", "header, as Name:value", func(text string) error {
		name, value, found := strings.Cut(text, ":")
		if !found {
			return errors.New("a header is Name:value")
		}
		asked.headers.Add(name, strings.TrimSpace(value))
		return nil
	})
	if err := flags.Parse(words[1:]); err != nil {
		return asked, err
	}
	if flags.NArg() > 0 {
		return asked, fmt.Errorf("unexpected argument %q", flags.Arg(0))
	}
	return asked, nil
}

// run makes the requests one after the other on one connection, and writes each answer as lines of key=value.
// An empty line ends an answer.
func (asked call) run(out io.Writer) error {
	request, closeConnection, err := asked.requester()
	if err != nil {
		return err
	}
	defer closeConnection()
	for range asked.count {
		ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
		lines, err := request(ctx)
		cancel()
		if err != nil {
			return err
		}
		fmt.Fprintf(out, "%s\n\n", strings.Join(lines, "\n"))
	}
	return nil
}

type requester func(context.Context) ([]string, error)

func (asked call) requester() (requester, func(), error) {
	if target, isGRPC := strings.CutPrefix(asked.url, "grpc://"); isGRPC {
		connection, err := grpc.NewClient(target, grpc.WithTransportCredentials(insecure.NewCredentials()))
		if err != nil {
			return nil, nil, err
		}
		client := pb.NewGrpcEchoClient(connection)
		request := func(ctx context.Context) ([]string, error) { return asked.overGRPC(ctx, client) }
		return request, func() { connection.Close() }, nil
	}
	client := &http.Client{CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	request := func(ctx context.Context) ([]string, error) { return asked.overHTTP(ctx, client) }
	return request, client.CloseIdleConnections, nil
}

func (asked call) overGRPC(ctx context.Context, client pb.GrpcEchoClient) ([]string, error) {
	for name, values := range asked.headers {
		for _, value := range values {
			ctx = metadata.AppendToOutgoingContext(ctx, name, value)
		}
	}
	answer, err := client.Echo(ctx, &pb.EchoRequest{})
	if err != nil {
		return nil, err
	}
	// The suite expects the HTTP status, which is 200 for each call that gRPC answers.
	lines := []string{"StatusCode=200", "Hostname=" + answer.GetAssertions().GetContext().GetPod()}
	for _, header := range answer.GetAssertions().GetHeaders() {
		lines = append(lines, fmt.Sprintf("RequestHeader=%s:%s", header.GetKey(), header.GetValue()))
	}
	return lines, nil
}

func (asked call) overHTTP(ctx context.Context, client *http.Client) ([]string, error) {
	request, err := http.NewRequestWithContext(ctx, asked.method, asked.url, nil)
	if err != nil {
		return nil, err
	}
	request.Header = asked.headers.Clone()
	if host := request.Header.Get("Host"); host != "" {
		// Go sends this field and ignores the header.
		request.Host = host
	}
	answer, err := client.Do(request)
	if err != nil {
		return nil, err
	}
	defer answer.Body.Close()
	lines := []string{fmt.Sprintf("StatusCode=%d", answer.StatusCode)}
	for name, values := range answer.Header {
		for _, value := range values {
			lines = append(lines, fmt.Sprintf("ResponseHeader=%s:%s", name, value))
		}
	}
	body := bufio.NewScanner(io.LimitReader(answer.Body, bodyLimit))
	for body.Scan() {
		if body.Text() != "" {
			lines = append(lines, body.Text())
		}
	}
	return lines, body.Err()
}
