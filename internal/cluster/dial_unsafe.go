package cluster

import (
	"errors"
	"time"
	_ "unsafe" // for go:linkname

	"google.golang.org/grpc"
	"google.golang.org/grpc/resolver"

	"github.com/ovnd/ovnd/internal/unexported"
)

// adoptConn gives our dialer and our pauses to the connection for which gRPC builds a resolver, and returns that
// connection. SwarmKit's own options would override any default. The writes need no lock, because gRPC reads both
// fields only after the resolver has given it an address.
func adoptConn(state resolver.ClientConn) (conn *grpc.ClientConn, err error) {
	err = errors.Join(
		unexported.Read(&conn, state, "cc"),
		unexported.Write(state, "cc.dopts.copts.Dialer", dialSwarmPort),
		unexported.Write(state, "cc.dopts.bs", redials{}),
	)
	return conn, err
}

// dispatcherRPCTimeout is how long SwarmKit's agent waits for the first message of a session, and for the answer to a
// heartbeat.
//
//go:linkname dispatcherRPCTimeout github.com/moby/swarmkit/v2/agent.dispatcherRPCTimeout
var dispatcherRPCTimeout time.Duration
