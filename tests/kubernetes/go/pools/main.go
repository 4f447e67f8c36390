// A server, and callers that keep their connections as applications do: HTTP with keep-alive, gRPC, and a pool of PostgreSQL.
package main

import (
	"context"
	"database/sql"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	grpcstatus "google.golang.org/grpc/status"
)

const usage = "usage: pools serve | status CODE | call HOST KIND…"

const (
	callEvery = 50 * time.Millisecond
	patience  = 2 * time.Second
	// No test lasts longer.
	lifetime = 30 * time.Minute
)

type call func(context.Context) error

func main() {
	switch args := os.Args[1:]; {
	case len(args) == 1 && args[0] == "serve":
		serve()
	case len(args) == 2 && args[0] == "status":
		must(http.Get("http://localhost:8080/?status=" + args[1]))
	case len(args) > 2 && args[0] == "call":
		for _, kind := range args[2:] {
			go repeat(kind, client(kind, args[1]))
		}
		<-time.After(lifetime)
	default:
		log.Fatal(usage)
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

// serve answers HTTP with the status that was last asked for. The health checks of gRPC fail unless that is 200.
func serve() {
	var status atomic.Int32
	status.Store(http.StatusOK)

	failWithStatus := func(ctx context.Context, request any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
		if code := status.Load(); code != http.StatusOK {
			return nil, grpcstatus.Errorf(codes.Internal, "status %d", code)
		}
		return handle(ctx, request)
	}
	server := grpc.NewServer(grpc.UnknownServiceHandler(echo), grpc.UnaryInterceptor(failWithStatus))
	healthpb.RegisterHealthServer(server, health.NewServer())
	go func() { log.Fatal(server.Serve(must(net.Listen("tcp", ":9090")))) }()

	log.Fatal(http.ListenAndServe(":8080", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var wanted int32
		if _, err := fmt.Sscan(r.URL.Query().Get("status"), &wanted); err == nil {
			status.Store(wanted)
		}
		w.WriteHeader(int(status.Load()))
	})))
}

func client(kind, host string) call {
	switch kind {
	case "grpc":
		plain := grpc.WithTransportCredentials(insecure.NewCredentials())
		checker := healthpb.NewHealthClient(must(grpc.NewClient("passthrough:///"+host+":9090", plain)))
		return func(ctx context.Context) error {
			_, err := checker.Check(ctx, &healthpb.HealthCheckRequest{})
			return err
		}
	case "database":
		pool := must(sql.Open("pgx", "postgres://postgres@"+host+"/postgres?sslmode=disable"))
		return func(ctx context.Context) error {
			_, err := pool.ExecContext(ctx, "select 1")
			return err
		}
	case "stream":
		return stream(host)
	case "session":
		return session(host)
	case "post", "new-post":
		// Go does not repeat a POST that may have arrived.
		web := &http.Client{Transport: &http.Transport{DisableKeepAlives: kind == "new-post"}}
		return func(ctx context.Context) error {
			return send(web, must(http.NewRequestWithContext(ctx, http.MethodPost, "http://"+host, strings.NewReader("x"))))
		}
	case "keep-alive", "new":
		web := &http.Client{Transport: &http.Transport{DisableKeepAlives: kind == "new"}}
		return func(ctx context.Context) error { return get(ctx, web, "http://"+host) }
	}
	log.Fatal(usage)
	return nil
}

// stream asks and answers in one gRPC stream, which is never opened again.
func stream(host string) call {
	plain := grpc.WithTransportCredentials(insecure.NewCredentials())
	connection := must(grpc.NewClient("passthrough:///"+host+":9090", plain))
	both := &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}
	open := must(connection.NewStream(context.Background(), both, "/pools.Echo/Echo", grpc.WaitForReady(true)))

	var turn sync.Mutex
	return func(context.Context) error {
		turn.Lock()
		defer turn.Unlock()
		if err := open.SendMsg(&healthpb.HealthCheckRequest{}); err != nil {
			return err
		}
		return open.RecvMsg(&healthpb.HealthCheckRequest{})
	}
}

func echo(_ any, open grpc.ServerStream) error {
	for {
		var message healthpb.HealthCheckRequest
		if err := open.RecvMsg(&message); err != nil {
			return err
		}
		if err := open.SendMsg(&message); err != nil {
			return err
		}
	}
}

// session queries in one session of PostgreSQL, which is never opened again.
func session(host string) call {
	pool := must(sql.Open("pgx", "postgres://postgres@"+host+"/postgres?sslmode=disable"))
	open := must(pool.Conn(context.Background()))
	return func(context.Context) error {
		// A timeout would end the session.
		_, err := open.ExecContext(context.Background(), "select 1")
		return err
	}
}

func get(ctx context.Context, web *http.Client, url string) error {
	return send(web, must(http.NewRequestWithContext(ctx, http.MethodGet, url, nil)))
}

func send(web *http.Client, request *http.Request) error {
	response, err := web.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()

	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("status %d", response.StatusCode)
	}
	_, err = io.Copy(io.Discard, response.Body)
	return err
}

// repeat prints a line for each call: its start in milliseconds since the Unix epoch, its kind, and its error or <nil>.
func repeat(kind string, once call) {
	for began := range time.Tick(callEvery) {
		go func() {
			ctx, cancel := context.WithTimeout(context.Background(), patience)
			defer cancel()
			fmt.Printf("%d %s %q\n", began.UnixMilli(), kind, fmt.Sprint(once(ctx)))
		}()
	}
}
