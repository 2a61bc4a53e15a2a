package build

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"strings"

	rootfs "github.com/containerd/continuity/fs"
	cerrdefs "github.com/containerd/errdefs"
	"github.com/distribution/reference"
	control "github.com/moby/buildkit/api/services/control"
	"github.com/moby/buildkit/client/llb"
	"github.com/moby/buildkit/client/llb/sourceresolver"
	dockerfile "github.com/moby/buildkit/frontend/dockerfile/builder"
	gateway "github.com/moby/buildkit/frontend/gateway/client"
	gatewaypb "github.com/moby/buildkit/frontend/gateway/pb"
	"github.com/moby/buildkit/solver/errdefs"
	"github.com/moby/buildkit/solver/pb"
	"github.com/moby/moby/api/types/network"
	"github.com/opencontainers/go-digest"
	fstypes "github.com/tonistiigi/fsutil/types"

	"github.com/ovnd/ovnd/internal/image/layers"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/policy"
)

// Build arguments for the options that buildx does not pass on.
const (
	NetworkArg = "build-arg:OVND_NETWORK"
	EgressArg  = "build-arg:OVND_EGRESS"
)

// HostGateway stands for host-gateway in --add-host, because the frontend takes only addresses. It is reserved (RFC 1112).
const HostGateway = "240.0.0.0"

// HostEntitlement is the value of --allow that lets steps use the network of the machine.
const HostEntitlement = "network.host"

// DockerfileFrontend is the name of the built-in frontend.
const DockerfileFrontend = "dockerfile.v0"

// MaxDockerfile limits a Dockerfile or .dockerignore, in bytes.
const MaxDockerfile = 4 << 20

// SetNetwork adds the options for --network and --add-host to those of the frontend.
func SetNetwork(options map[string]string, name string, hosts []string) {
	switch name {
	case "", network.NetworkDefault:
	case network.NetworkHost, network.NetworkNone:
		options["force-network-mode"] = name
	default:
		options[NetworkArg] = name
	}
	hosts = slices.Clone(hosts)
	for i, host := range hosts {
		if !strings.Contains(host, "=") {
			hosts[i] = strings.Replace(host, ":", "=", 1)
		}
	}
	options["add-hosts"] = strings.Join(hosts, ",")
}

// Solve runs a frontend, or takes a definition. The steps run when a reference of the result is evaluated or exported.
func (j *Job) Solve(ctx context.Context, req gateway.SolveRequest) (*gateway.Result, error) {
	res, err := j.solveRequest(ctx, req)
	if err == nil && req.Evaluate {
		err = res.EachRef(func(r gateway.Reference) error { return r.Evaluate(ctx) })
	}
	return res, err
}

func (j *Job) solveRequest(ctx context.Context, req gateway.SolveRequest) (*gateway.Result, error) {
	if req.Frontend == "" {
		g, err := newGraph(req.Definition)
		res := gateway.NewResult()
		res.SetRef(&Reference{job: j, graph: g})
		return res, err
	}
	options := make(map[string]string)
	maps.Copy(options, req.FrontendOpt)
	if err := errors.Join(checkFrontend(req.Frontend, options), j.takeOptions(options)); err != nil {
		return nil, err
	}
	res, err := dockerfile.Build(ctx, &frontend{job: j, options: options, inputs: req.FrontendInputs})
	if err == nil && len(res.Refs) > 0 {
		return nil, refuse("multi-platform images are not supported: leave out BUILDKIT_MULTI_PLATFORM")
	}
	return res, err
}

// checkFrontend accepts each version of Docker's own Dockerfile frontend, and takes the built-in one for it.
func checkFrontend(name string, options map[string]string) error {
	if name == DockerfileFrontend {
		return nil
	}
	if name == "gateway.v0" {
		name = options["source"]
		options["cmdline"] = name // or the frontend would ask for that image again
		if ref, err := reference.ParseNormalizedNamed(name); err == nil {
			repository := strings.TrimSuffix(reference.Path(ref), "-upstream")
			if repository == "docker/dockerfile" || strings.HasSuffix(repository, "/docker/dockerfile") {
				return nil
			}
		}
	}
	return refuse("ovnd has only the Dockerfile frontend, not %q: use \"# syntax=docker/dockerfile:1\", or no such line", name)
}

// takeOptions refuses the options that ovnd lacks, and removes its own.
func (j *Job) takeOptions(options map[string]string) error {
	if strings.Contains(options["platform"], ",") {
		return refuse("ovnd builds for one platform at a time, not for %s: run one build for each platform", options["platform"])
	}
	for key, value := range options {
		optional := strings.Contains(value, "disabled=true") || strings.Contains(value, "inline-only=true") // as buildx asks by default
		if kind, ok := strings.CutPrefix(key, "attest:"); ok && !optional {
			return refuse("attestations are not supported: leave out --%s", kind)
		} else if ok {
			delete(options, key)
		}
	}
	if j.copiesLayers() {
		j.Warn(`each step copies its image, because the node has no overlay mounts: see "ovnd doctor"`)
	}
	if from := options["cache-from"] + options["cache-imports"]; from != "" && from != "[]" {
		j.Warn("--cache-from has no effect: ovnd uses only its own cache")
	}
	options["add-hosts"] = strings.ReplaceAll(options["add-hosts"], "="+model.HostGateway, "="+HostGateway)
	on := Network{Name: options[NetworkArg]}
	if list, ok := options[EgressArg]; ok {
		if _, err := policy.ParseEgress(list); err != nil {
			return cerrdefs.ErrInvalidArgument.WithMessage(err.Error())
		}
		on.Egress = &list
	}
	for _, key := range []string{"cache-from", "cache-imports", NetworkArg, EgressArg} {
		delete(options, key)
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	j.anyPlatform = options["platform"] == ""
	j.onHost = j.onHost || options["force-network-mode"] == network.NetworkHost || on.Name == network.NetworkHost
	if on != (Network{}) {
		j.network = on
	}
	return nil
}

func (j *Job) currentNetwork() Network {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.network
}

// allowsHostNetwork reports whether the command line lets a step use the network of the machine.
func (j *Job) allowsHostNetwork() bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.onHost || j.client.HostNetwork
}

// WithLine adds the line of the Dockerfile to an error that has one.
func WithLine(err error) error {
	for _, source := range errdefs.Sources(err) {
		if len(source.Ranges) > 0 {
			return fmt.Errorf("%s:%d: %w", source.GetInfo().GetFilename(), source.Ranges[0].GetStart().GetLine(), err)
		}
	}
	return err
}

// A frontend is what BuildKit's Dockerfile frontend sees of a job. It implements [gateway.Client].
type frontend struct {
	job     *Job
	options map[string]string
	inputs  map[string]*pb.Definition
}

func (f *frontend) Solve(ctx context.Context, req gateway.SolveRequest) (*gateway.Result, error) {
	return f.job.Solve(ctx, req)
}

func (f *frontend) BuildOpts() gateway.BuildOpts {
	return gateway.BuildOpts{Opts: f.options, Product: "ovnd", LLBCaps: pb.Caps.CapSet(capabilities()), Caps: gatewaypb.Caps.CapSet(gatewaypb.Caps.All())}
}

func (f *frontend) Inputs(context.Context) (map[string]llb.State, error) {
	states := make(map[string]llb.State, len(f.inputs))
	for name, def := range f.inputs {
		op, err := llb.NewDefinitionOp(def)
		if err != nil {
			return nil, err
		}
		states[name] = llb.NewState(op)
	}
	return states, nil
}

func (f *frontend) ResolveImageConfig(ctx context.Context, ref string, opt sourceresolver.Opt) (string, digest.Digest, []byte, error) {
	if opt.OCILayoutOpt != nil {
		return "", "", nil, refuse("an OCI layout is not supported as a context: load the image, and use docker-image://NAME")
	}
	v := f.job.newVertex("", opt.LogName, nil).start()
	img, err := f.job.resolveImage(ctx, ref, opt.ImageOpt, v)
	if err := v.end(err); err != nil {
		return "", "", nil, err
	}
	config, err := f.job.store.Config(img)
	return ref, digest.Digest(img.Manifest), config, err // the digest of an index would be the same for all platforms
}

func (f *frontend) ResolveSourceMetadata(_ context.Context, op *pb.SourceOp, _ sourceresolver.Opt) (*sourceresolver.MetaResponse, error) {
	return nil, refuse("ovnd cannot take SOURCE_DATE_EPOCH from %s: give it as a number", op.Identifier)
}

func (f *frontend) NewContainer(context.Context, gateway.NewContainerRequest) (gateway.Container, error) {
	return nil, errors.ErrUnsupported // the Dockerfile frontend starts none
}

func (f *frontend) Warn(_ context.Context, of digest.Digest, text string, o gateway.WarnOpts) error {
	f.job.client.Report(&control.StatusResponse{Warnings: []*control.VertexWarning{{
		Vertex: of.String(), Level: int64(o.Level), Short: []byte(text), Detail: o.Detail, Url: o.URL, Info: o.SourceInfo, Ranges: o.Range,
	}}})
	return nil
}

// A Reference stands for the files that a definition gives. It implements [gateway.Reference].
type Reference struct {
	job   *Job
	graph *graph
}

// ID returns the digest of the reference's last operation.
func (r *Reference) ID() string { return r.graph.head.GetDigest() }

// Definition returns the reference's operations.
func (r *Reference) Definition() *pb.Definition { return r.graph.def }

// ToState implements [gateway.Reference].
func (r *Reference) ToState() (llb.State, error) {
	op, err := llb.NewDefinitionOp(r.graph.def)
	return llb.NewState(op), err
}

// Evaluate runs the steps that the cache lacks.
func (r *Reference) Evaluate(ctx context.Context) error {
	_, err := r.job.solve(ctx, r.graph, r.graph.head)
	return err
}

// ReadFile implements [gateway.Reference].
func (r *Reference) ReadFile(ctx context.Context, req gateway.ReadRequest) ([]byte, error) {
	f, err := r.open(ctx, req.Filename)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	if part := req.Range; part != nil {
		return io.ReadAll(io.NewSectionReader(f, int64(part.Offset), min(int64(part.Length), MaxDockerfile)))
	}
	data, err := io.ReadAll(io.LimitReader(f, MaxDockerfile+1))
	if len(data) > MaxDockerfile {
		err = fmt.Errorf("%s has more than %d MiB", req.Filename, MaxDockerfile>>20)
		r.job.cancel(err) // the frontend takes any error of a .dockerignore for a missing file
	}
	return data, err
}

func (r *Reference) open(ctx context.Context, name string) (*os.File, error) {
	s, err := r.job.solve(ctx, r.graph, r.graph.head)
	if err != nil {
		return nil, err
	}
	tree, err := r.job.treeOf(s)
	if err != nil {
		return nil, err
	}
	inside := path.Join("/", name)
	if tree.Dir != "" {
		at, err := rootfs.RootPath(tree.Dir, inside)
		if err != nil {
			return nil, err
		}
		tree.Layers, inside = []string{tree.Dir}, strings.TrimPrefix(at, tree.Dir)
	}
	at, info := layers.Find(tree.Layers, inside)
	if info == nil || !info.Mode().IsRegular() {
		return nil, &fs.PathError{Op: "open", Path: name, Err: fs.ErrNotExist}
	}
	return os.Open(at)
}

// StatFile implements [gateway.Reference]. The Dockerfile frontend does not call it.
func (r *Reference) StatFile(context.Context, gateway.StatRequest) (*fstypes.Stat, error) {
	return nil, errors.ErrUnsupported
}

// ReadDir implements [gateway.Reference]. The Dockerfile frontend does not call it.
func (r *Reference) ReadDir(context.Context, gateway.ReadDirRequest) ([]*fstypes.Stat, error) {
	return nil, errors.ErrUnsupported
}
