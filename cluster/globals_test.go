package cluster

import (
	"context"
	"crypto/tls"
	"errors"
	"net/url"
	"slices"
	"testing"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/ca"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/resolver"
)

// resolved records the addresses of a gRPC connection.
type resolved struct {
	resolver.ClientConn
	addrs []string
}

func (r *resolved) UpdateState(s resolver.State) error {
	for _, a := range s.Addresses {
		r.addrs = append(r.addrs, a.Addr)
	}
	return nil
}

// Other users of gRPC in the process must not be sent to the node's entry.
func TestResolverLeavesOthersAlone(t *testing.T) {
	const entry, target = "127.0.0.2:2377", "127.0.0.3:443"
	c := compose(&localNode{state: &stateDir{path: t.TempDir()}})
	c.runner = newRunner(c, startConfig{JoinedBy: entry})
	replaceGlobals()
	defer active.Store(active.Swap(c))
	for name, want := range map[string][]string{ca.ManagerRole: {target, entry}, ca.CARole: {target, entry}, "api.test": {target}} {
		var got resolved
		opts := resolver.BuildOptions{Authority: name, DialCreds: credentials.NewTLS(&tls.Config{ServerName: name})}
		r, err := resolver.Get("passthrough").Build(resolver.Target{URL: url.URL{Path: "/" + target}}, &got, opts)
		if err != nil {
			t.Fatal(err)
		}
		r.Close()
		if !slices.Equal(got.addrs, want) {
			t.Errorf("server %s: %v, want %v", name, got.addrs, want)
		}
	}
}

func TestInterceptorsChain(t *testing.T) {
	errNext := errors.New("the predecessor was called")
	unary := interceptHealth(func(context.Context, string, any, any, *grpc.ClientConn, grpc.UnaryInvoker, ...grpc.CallOption) error {
		return errNext
	})
	if err := unary(t.Context(), "/other/Call", &swarmapi.HealthCheckRequest{}, nil, nil, nil); !errors.Is(err, errNext) {
		t.Errorf("call: %v", err)
	}
	stream := interceptSession(func(context.Context, *grpc.StreamDesc, *grpc.ClientConn, string, grpc.Streamer, ...grpc.CallOption) (grpc.ClientStream, error) {
		return nil, errNext
	})
	if _, err := stream(t.Context(), nil, nil, "/other/Stream", nil); !errors.Is(err, errNext) {
		t.Errorf("stream: %v", err)
	}
}
