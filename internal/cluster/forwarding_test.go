package cluster

import (
	"context"
	"net"
	"testing"

	prometheus "github.com/grpc-ecosystem/go-grpc-prometheus"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/ca"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
)

// A presumedLeader is the manager to which another one forwards.
type presumedLeader struct{ conn *grpc.ClientConn }

func (l presumedLeader) LeaderConn(context.Context) (*grpc.ClientConn, error) { return l.conn, nil }

// serveDispatcher returns a connection to a dispatcher, with the interceptors of SwarmKit's connections.
func serveDispatcher(t *testing.T, d swarmapi.DispatcherServer) *grpc.ClientConn {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer()
	swarmapi.RegisterDispatcherServer(server, d)
	go server.Serve(l)
	t.Cleanup(server.Stop)
	conn, err := grpc.NewClient(l.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithUnaryInterceptor(prometheus.UnaryClientInterceptor), grpc.WithStreamInterceptor(prometheus.StreamClientInterceptor))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn
}

func TestRequestIsForwardedOnce(t *testing.T) {
	installHooks()
	const arrived = codes.Unimplemented
	conn := serveDispatcher(t, &swarmapi.UnimplementedDispatcherServer{})
	for i, want := range []codes.Code{arrived, codes.Unavailable} {
		conn = serveDispatcher(t, swarmapi.NewRaftProxyDispatcherServer(nil, presumedLeader{conn}, nil, ca.WithMetadataForwardTLSInfo))
		agent := swarmapi.NewDispatcherClient(conn)
		if _, err := agent.UpdateTaskStatus(t.Context(), &swarmapi.UpdateTaskStatusRequest{}); status.Code(err) != want {
			t.Errorf("a call via %d followers: %v, want %v", i+1, err, want)
		}
		session, err := agent.Session(t.Context(), &swarmapi.SessionRequest{})
		if err == nil {
			_, err = session.Recv()
		}
		if status.Code(err) != want {
			t.Errorf("a session via %d followers: %v, want %v", i+1, err, want)
		}
	}
}
