package cluster

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

/* A node's request is forwarded only once

A follower forwards a node's request to the leader, and adds the identity from the caller's certificate. If that leader
has just lost its office, it forwards the request again, and now the caller is the follower. The new leader would take a
worker for that manager, and give it the manager's session and tasks.

SwarmKit means to refuse the second hop. But it marks the first in a copy of the metadata, which
ca.WithMetadataForwardTLSInfo then replaces. */

// forwardedKey is the key in the metadata of a request that carries another node's identity.
const forwardedKey = "forwarded_cert"

// checkFirstHop returns an error if an outgoing request forwards a request that another manager has forwarded.
func checkFirstHop(ctx context.Context) error {
	if len(metadata.ValueFromIncomingContext(ctx, forwardedKey)) == 0 {
		return nil
	}
	if outgoing, _ := metadata.FromOutgoingContext(ctx); len(outgoing[forwardedKey]) == 0 {
		return nil // the handler's own request, such as the health check of a manager that joins
	}
	return status.Error(codes.Unavailable, errElection.Error())
}

func forwardCallsOnce(next grpc.UnaryClientInterceptor) grpc.UnaryClientInterceptor {
	return func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		if err := checkFirstHop(ctx); err != nil {
			return err
		}
		return next(ctx, method, req, reply, cc, invoke, opts...)
	}
}

func forwardStreamsOnce(next grpc.StreamClientInterceptor) grpc.StreamClientInterceptor {
	return func(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, streamer grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
		if err := checkFirstHop(ctx); err != nil {
			return nil, err
		}
		return next(ctx, desc, cc, method, streamer, opts...)
	}
}
