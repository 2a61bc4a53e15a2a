package cluster

import (
	"context"
	"errors"
	"io"
	"iter"

	"google.golang.org/grpc"
)

// A deferredStream keeps the requests of a gRPC stream, so that an interceptor can choose how to send them when the
// caller asks for the first response.
type deferredStream struct {
	grpc.ClientStream // nil until then
	ctx               context.Context
	open              func(context.Context) (grpc.ClientStream, error)
	requests          []any
}

// Context implements [grpc.ClientStream].
func (s *deferredStream) Context() context.Context { return s.ctx }

// SendMsg implements [grpc.ClientStream]. The caller must not change m afterwards.
func (s *deferredStream) SendMsg(m any) error {
	s.requests = append(s.requests, m)
	return nil
}

// CloseSend implements [grpc.ClientStream].
func (*deferredStream) CloseSend() error { return nil }

// call opens a stream, sends requests, and receives the first response. It fails if ctx ends between two requests.
func (s *deferredStream) call(ctx context.Context, requests iter.Seq[any], response any) (grpc.ClientStream, error) {
	stream, err := s.open(ctx)
	if err != nil {
		return nil, err
	}
	for request := range requests {
		if err := stream.SendMsg(request); errors.Is(err, io.EOF) {
			break // the stream has ended, and RecvMsg returns why
		} else if err != nil {
			return nil, err
		}
	}
	// The server would take the end of the requests as a sign that it has all.
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if err := stream.CloseSend(); err != nil {
		return nil, err
	}
	return stream, stream.RecvMsg(response)
}
