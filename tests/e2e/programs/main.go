// Servers and clients for the end-to-end tests: gRPC, HTTP/2, WebSocket, and a protocol in which the server speaks first.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/coder/websocket"
	"google.golang.org/grpc"
	"google.golang.org/grpc/interop"
	testgrpc "google.golang.org/grpc/interop/grpc_testing"
)

const usage = "usage: peers websocket-server ADDRESS | websocket-client URL TEXT… | greeting-server ADDRESS | grpc-server ADDRESS | http2-server ADDRESS"

// No test lasts longer.
const deadline = 10 * time.Minute

func main() {
	if len(os.Args) < 3 {
		log.Fatal(usage)
	}
	ctx, cancel := context.WithTimeout(context.Background(), deadline)
	defer cancel()
	var err error
	switch where := os.Args[2]; os.Args[1] {
	case "websocket-server":
		err = http.ListenAndServe(where, http.HandlerFunc(upperCase))
	case "websocket-client":
		err = talk(ctx, where, os.Args[3:])
	case "greeting-server":
		err = greet(where)
	case "grpc-server":
		err = answerCalls(where)
	case "http2-server":
		err = answerHTTP2(where)
	default:
		err = errors.New(usage)
	}
	if err != nil {
		log.Fatal(err)
	}
}

// upperCase answers each message of a WebSocket with the same text in upper case, until the client closes it.
func upperCase(w http.ResponseWriter, r *http.Request) {
	socket, err := websocket.Accept(w, r, nil)
	if err != nil {
		log.Print(err)
		return
	}
	defer socket.CloseNow()
	for {
		kind, text, err := socket.Read(r.Context())
		if websocket.CloseStatus(err) == websocket.StatusNormalClosure {
			return
		}
		if err == nil {
			err = socket.Write(r.Context(), kind, []byte(strings.ToUpper(string(text))))
		}
		if err != nil {
			log.Print(err)
			return
		}
	}
}

// talk sends each text over one WebSocket and prints the answers, one per line.
func talk(ctx context.Context, url string, texts []string) error {
	socket, _, err := websocket.Dial(ctx, url, nil)
	if err != nil {
		return err
	}
	defer socket.CloseNow()
	for _, text := range texts {
		if err := socket.Write(ctx, websocket.MessageText, []byte(text)); err != nil {
			return err
		}
		_, answer, err := socket.Read(ctx)
		if err != nil {
			return err
		}
		fmt.Println(string(answer))
	}
	return socket.Close(websocket.StatusNormalClosure, "")
}

// greet sends a greeting to each client before the client sends anything, as mail and database servers do. It then returns what
// the client sends.
func greet(where string) error {
	listener, err := net.Listen("tcp", where)
	if err != nil {
		return err
	}
	for {
		client, err := listener.Accept()
		if err != nil {
			return err
		}
		go func() {
			defer client.Close()
			if _, err := io.WriteString(client, "220 ready\r\n"); err != nil {
				log.Print(err)
				return
			}
			if _, err := io.Copy(client, client); err != nil {
				log.Print(err)
			}
		}()
	}
}

// answerCalls runs the server of the gRPC interoperability tests.
func answerCalls(where string) error {
	listener, err := net.Listen("tcp", where)
	if err != nil {
		return err
	}
	server := grpc.NewServer()
	testgrpc.RegisterTestServiceServer(server, interop.NewTestServer())
	return server.Serve(listener)
}

// answerHTTP2 answers each request after its body, as h2spec expects. It speaks only HTTP/2, without TLS.
func answerHTTP2(where string) error {
	answer := func(response http.ResponseWriter, request *http.Request) {
		if _, err := io.Copy(io.Discard, request.Body); err == nil {
			fmt.Fprintln(response, "hello")
		}
	}
	server := http.Server{Addr: where, Handler: http.HandlerFunc(answer), Protocols: new(http.Protocols)}
	server.Protocols.SetUnencryptedHTTP2(true)
	return server.ListenAndServe()
}
