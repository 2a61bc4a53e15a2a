package server

import (
	"context"
	"errors"
	"slices"

	"github.com/moby/buildkit/client/buildid"
	gateway "github.com/moby/buildkit/frontend/gateway/client"
	gatewaypb "github.com/moby/buildkit/frontend/gateway/pb"
	"github.com/moby/buildkit/solver/pb"
	"github.com/moby/buildkit/util/apicaps"
	"github.com/moby/buildkit/util/grpcerrors"
	"google.golang.org/grpc/status"

	"github.com/ovnd/ovnd/internal/build"
)

// bridgeService implements the part of BuildKit's service LLBBridge that buildx needs. buildx calls Ping, Solve with
// the Dockerfile frontend, and Return with that result.
type bridgeService struct {
	gatewaypb.UnimplementedLLBBridgeServer
	server *Server
}

var bridgeCaps = []apicaps.CapID{
	gatewaypb.CapSolveBase, gatewaypb.CapReturnResult, gatewaypb.CapReturnMap, gatewaypb.CapProtoRefArray, gatewaypb.CapReferenceOutput,
	gatewaypb.CapFrontendInputs, gatewaypb.CapGatewayEvaluate, gatewaypb.CapGatewayEvaluateSolve, gatewaypb.CapFrontendCaps,
}

func (bridgeService) Ping(context.Context, *gatewaypb.PingRequest) (*gatewaypb.PongResponse, error) {
	caps := slices.DeleteFunc(gatewaypb.Caps.All(), func(c *apicaps.PBCap) bool { return !slices.Contains(bridgeCaps, apicaps.CapID(c.ID)) })
	return &gatewaypb.PongResponse{FrontendAPICaps: caps, LLBCaps: pb.Caps.All(), Workers: workerRecords()}, nil
}

// exchange returns that of a call.
func (b bridgeService) exchange(ctx context.Context) (*exchange, error) {
	x, err := b.server.awaitExchange(ctx, buildid.FromIncomingContext(ctx))
	if err == nil && x.job == nil {
		return nil, x.refusal // the client reports the first error that it gets
	}
	return x, err
}

func (b bridgeService) Solve(ctx context.Context, req *gatewaypb.SolveRequest) (*gatewaypb.SolveResponse, error) {
	x, err := b.exchange(ctx)
	if err != nil {
		return nil, err
	}
	res, err := x.job.Solve(ctx, gateway.SolveRequest{
		Definition: req.Definition, Frontend: req.Frontend, FrontendOpt: req.FrontendOpt, FrontendInputs: req.FrontendInputs, Evaluate: req.Evaluate,
	})
	if err != nil {
		return nil, err
	}
	ref := new(gatewaypb.Ref)
	if own, ok := res.Ref.(*build.Reference); ok {
		ref.Id, ref.Def = own.ID(), own.Definition()
		x.references.Store(ref.Id, own)
	}
	return &gatewaypb.SolveResponse{Result: &gatewaypb.Result{Result: &gatewaypb.Result_Ref{Ref: ref}, Metadata: res.Metadata}}, nil
}

func (b bridgeService) Evaluate(ctx context.Context, req *gatewaypb.EvaluateRequest) (*gatewaypb.EvaluateResponse, error) {
	x, err := b.exchange(ctx)
	if err != nil {
		return nil, err
	}
	ref, err := x.reference(req.Ref)
	if ref != nil {
		err = ref.Evaluate(ctx)
	}
	return new(gatewaypb.EvaluateResponse), err
}

func (b bridgeService) Return(ctx context.Context, req *gatewaypb.ReturnRequest) (*gatewaypb.ReturnResponse, error) {
	x, err := b.exchange(ctx)
	if err != nil {
		return nil, err
	}
	select {
	case x.returned <- req:
		return new(gatewaypb.ReturnResponse), nil
	default:
		return nil, errors.New("the build has a result already")
	}
}

// reference returns a reference of Solve, or nil for an empty ID.
func (x *exchange) reference(id string) (gateway.Reference, error) {
	if ref, ok := x.references.Load(id); ok {
		return ref.(*build.Reference), nil
	}
	if id != "" {
		return nil, errors.New("the build has no reference " + id)
	}
	return nil, nil
}

// awaitReturn returns the result that the client returns by the bridge.
func (x *exchange) awaitReturn(ctx context.Context) (*gateway.Result, error) {
	select {
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	case req := <-x.returned:
		if req.Error != nil {
			return nil, grpcerrors.FromGRPC(status.ErrorProto(req.Error))
		}
		ref, err := x.reference(req.GetResult().GetRef().GetId())
		return &gateway.Result{Ref: ref, Metadata: req.GetResult().GetMetadata()}, err
	}
}
