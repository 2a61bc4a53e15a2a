package cluster

import (
	"context"
	"errors"
	"testing"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"google.golang.org/grpc"
)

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
