package server

import (
	"context"
	"errors"
	"slices"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/containerd/platforms"
	control "github.com/moby/buildkit/api/services/control"
	workers "github.com/moby/buildkit/api/types"
	gateway "github.com/moby/buildkit/frontend/gateway/client"
	"github.com/moby/buildkit/solver/pb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/ovnd/ovnd/internal/build"
	"github.com/ovnd/ovnd/internal/image/buildcache"
)

// controlService implements the part of BuildKit's service Control that buildx and Compose need.
type controlService struct {
	control.UnimplementedControlServer
	server *Server
}

func workerRecords() []*workers.WorkerRecord {
	return []*workers.WorkerRecord{{
		ID: "ovnd", Platforms: []*pb.Platform{pb.PlatformFromSpec(platforms.DefaultSpec())},
		Labels: map[string]string{"org.mobyproject.buildkit.worker.moby.host-gateway-ip": build.HostGateway},
	}}
}

func (controlService) ListWorkers(context.Context, *control.ListWorkersRequest) (*control.ListWorkersResponse, error) {
	return &control.ListWorkersResponse{Record: workerRecords()}, nil
}

func (controlService) Info(context.Context, *control.InfoRequest) (*control.InfoResponse, error) {
	return &control.InfoResponse{BuildkitVersion: &workers.BuildkitVersion{Package: "ovnd"}}, nil
}

// Solve runs a build. If the request has neither a frontend nor a definition, the client calls the bridge meanwhile.
func (c controlService) Solve(ctx context.Context, req *control.SolveRequest) (*control.SolveResponse, error) {
	x, release := c.server.exchangeOf(req.Ref)
	defer time.AfterFunc(clientTimeout, release) // the call of Status may come after a quick build
	if x.solving.Swap(true) {
		return nil, cerrdefs.ErrAlreadyExists.WithMessage("a build with this ID already exists: " + req.Ref)
	}
	defer x.end()
	outputs := req.Exporters
	if len(outputs) == 0 && req.ExporterDeprecated != "" {
		outputs = []*control.Exporter{{Type: req.ExporterDeprecated, Attrs: req.ExporterAttrsDeprecated}}
	}
	if x.refusal = errors.Join(checkRequest(req), build.CheckOutputs(outputs)); x.refusal != nil {
		return nil, x.refusal
	}
	client := c.server.withSession(req.Session, func(s *control.StatusResponse) { x.report(ctx, s) })
	client.HostNetwork = slices.Contains(req.Entitlements, build.HostEntitlement)
	job, err := c.server.builder.Begin(ctx, client)
	if err != nil {
		x.refusal = err
		return nil, err
	}
	defer job.Close()
	x.job = job
	close(x.begun)
	if len(req.GetCache().GetExports()) > 0 {
		job.Warn("--cache-to has no effect: cache export is not supported")
	}
	var res *gateway.Result
	if req.Frontend == "" && len(req.Definition.GetDef()) == 0 {
		res, err = x.awaitReturn(ctx)
	} else {
		res, err = job.Solve(ctx, gateway.SolveRequest{Definition: req.Definition, Frontend: req.Frontend, FrontendOpt: req.FrontendAttrs, FrontendInputs: req.FrontendInputs})
	}
	if err != nil {
		return nil, build.WithLine(err)
	}
	response, err := job.Export(res, outputs)
	return &control.SolveResponse{ExporterResponse: response}, build.WithLine(err)
}

func checkRequest(req *control.SolveRequest) error {
	if len(req.GetSourcePolicy().GetRules()) > 0 || req.SourcePolicySession != "" {
		return cerrdefs.ErrNotImplemented.WithMessage("source policies are not supported: limit a build's hosts by --build-arg OVND_EGRESS=LIST")
	}
	return nil
}

// Status sends the progress of a build until its end.
func (c controlService) Status(req *control.StatusRequest, stream control.Control_StatusServer) error {
	x, err := c.server.awaitExchange(stream.Context(), req.Ref)
	if err != nil {
		return err
	}
	x.watching.Store(true)
	defer x.watching.Store(false)
	for err == nil {
		select {
		case status := <-x.status:
			err = stream.Send(status)
		case <-x.ended:
			if len(x.status) == 0 {
				return nil
			}
		case <-stream.Context().Done():
			err = stream.Context().Err()
		}
	}
	return err
}

func usageRecord(e buildcache.Entry) *control.UsageRecord {
	r := cacheRecord(e)
	return &control.UsageRecord{
		ID: r.ID, RecordType: r.Type, Description: r.Description, Size: r.Size, CreatedAt: timestamppb.New(e.Created), LastUsedAt: timestamppb.New(e.Used),
	}
}

func (c controlService) DiskUsage(context.Context, *control.DiskUsageRequest) (*control.DiskUsageResponse, error) {
	entries, err := c.server.builder.Usage()
	res := new(control.DiskUsageResponse)
	for _, e := range entries {
		res.Record = append(res.Record, usageRecord(e))
	}
	return res, err
}

func (c controlService) Prune(req *control.PruneRequest, stream control.Control_PruneServer) error {
	for _, filter := range req.Filter {
		if filter != "" {
			return errFilter(filter)
		}
	}
	removed, err := c.server.builder.Prune(time.Duration(req.KeepDuration), max(req.ReservedSpace, req.MaxUsedSpace))
	for _, e := range removed {
		if err := stream.Send(usageRecord(e)); err != nil {
			return err
		}
	}
	return err
}
