package swarmkithooks

import (
	"context"
	"errors"
	"net"
	"slices"
	"time"

	prometheus "github.com/grpc-ecosystem/go-grpc-prometheus"
	"google.golang.org/grpc"
	"google.golang.org/grpc/resolver"

	"github.com/ovnd/ovnd/internal/unexported"
)

// SwarmKit takes no options for gRPC. But all of its connections and servers use the four interceptors of
// go-grpc-prometheus, which are variables. The functions below wrap them. The first wrapper sees a request first.

// InterceptClientCalls wraps the unary interceptor of SwarmKit's client connections.
func InterceptClientCalls(wrappers ...func(next grpc.UnaryClientInterceptor) grpc.UnaryClientInterceptor) {
	prometheus.UnaryClientInterceptor = chain(wrappers, prometheus.UnaryClientInterceptor)
}

// InterceptClientStreams wraps the stream interceptor of SwarmKit's client connections.
func InterceptClientStreams(wrappers ...func(next grpc.StreamClientInterceptor) grpc.StreamClientInterceptor) {
	prometheus.StreamClientInterceptor = chain(wrappers, prometheus.StreamClientInterceptor)
}

// InterceptServerCalls wraps the unary interceptor of SwarmKit's servers.
func InterceptServerCalls(wrappers ...func(next grpc.UnaryServerInterceptor) grpc.UnaryServerInterceptor) {
	prometheus.UnaryServerInterceptor = chain(wrappers, prometheus.UnaryServerInterceptor)
}

// InterceptServerStreams wraps the stream interceptor of SwarmKit's servers.
func InterceptServerStreams(wrappers ...func(next grpc.StreamServerInterceptor) grpc.StreamServerInterceptor) {
	prometheus.StreamServerInterceptor = chain(wrappers, prometheus.StreamServerInterceptor)
}

func chain[T any](wrappers []func(T) T, next T) T {
	for _, wrap := range slices.Backward(wrappers) {
		next = wrap(next)
	}
	return next
}

// WrapResolver wraps the default resolver of gRPC, which SwarmKit's connections use. That is the only way to give such a
// connection further addresses, and to reach it before it dials: see [AdoptConn].
func WrapResolver(wrap func(next resolver.Builder) resolver.Builder) {
	resolver.Register(wrap(resolver.Get("passthrough")))
}

// A Backoff is gRPC's strategy for the pauses between dials.
type Backoff interface {
	Backoff(failed int) time.Duration
}

// AdoptConn gives a dialer and a backoff to the connection for which gRPC builds a resolver, and returns that connection.
// SwarmKit sets both on its connections, which would override any default. The writes need no lock, because gRPC reads both fields
// only after the resolver has given it an address.
func AdoptConn(state resolver.ClientConn, dial func(context.Context, string) (net.Conn, error), b Backoff) (*grpc.ClientConn, error) {
	var conn *grpc.ClientConn
	err := errors.Join(
		unexported.Read(&conn, state, "cc"),
		unexported.Write(state, "cc.dopts.copts.Dialer", dial),
		unexported.Write(state, "cc.dopts.bs", b),
	)
	return conn, err
}
