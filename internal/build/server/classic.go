package server

import (
	"bufio"
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"

	"github.com/containerd/platforms"
	"github.com/docker/go-units"
	"github.com/google/go-containerregistry/pkg/authn"
	control "github.com/moby/buildkit/api/services/control"
	"github.com/moby/buildkit/exporter/containerimage/exptypes"
	gateway "github.com/moby/buildkit/frontend/gateway/client"
	buildtypes "github.com/moby/moby/api/types/build"
	"github.com/moby/moby/api/types/registry"
	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/errdefs"

	"github.com/ovnd/ovnd/internal/build"
	"github.com/ovnd/ovnd/internal/model"
)

// The values of the parameter remote that are no URLs.
const (
	sessionContext = "client-session" // a session has the context
	uploadContext  = "upload-request" // a second request has it
)

func (s *Server) postBuild(ctx context.Context, w http.ResponseWriter, r *http.Request) error {
	r.Form = r.URL.Query() // ParseForm could read the context
	buildID := r.Form.Get("buildid")
	if id, ok := strings.CutPrefix(buildID, uploadContext+":"); ok {
		return s.postUpload(ctx, id, r.Body)
	}
	x, release := s.exchangeOf(cmp.Or(buildID, model.NewID()))
	defer release()
	ctx, cancel := x.cancellable(ctx)
	defer cancel()
	options, err := frontendOptions(r)
	if err != nil {
		return errdefs.InvalidParameter(err)
	}
	outputs, err := outputsOf(r.Form)
	if err != nil {
		return err
	}
	out := newOutput(w, httputils.BoolValue(r, "q"), r.Form.Get("version") == string(buildtypes.BuilderBuildKit))
	client := build.Client{Report: out.report, Auth: credentials(r.Header.Get("X-Registry-Config"))}
	if id := r.Form.Get("session"); id != "" {
		client = s.withSession(id, out.report)
	}
	job, err := s.builder.Begin(ctx, client)
	if err != nil {
		return err
	}
	response, err := x.runJob(ctx, job, r, options, outputs)
	job.Close() // before the end of the output, after which a client may look for leftovers
	if err != nil {
		return out.fail(build.WithLine(err))
	}
	out.succeed(response[exptypes.ExporterImageConfigDigestKey], r.Form["t"])
	return nil
}

func (x *exchange) runJob(ctx context.Context, job *build.Job, r *http.Request, options map[string]string, outputs []*control.Exporter) (map[string]string, error) {
	switch remote := r.Form.Get("remote"); remote {
	case sessionContext:
	case uploadContext:
		if err := x.takeUpload(ctx, job); err != nil {
			return nil, err
		}
	case "":
		body := bufio.NewReader(r.Body)
		if _, err := body.Peek(1); err != nil {
			return nil, errdefs.InvalidParameter(errors.New("the request has no build context: send a tar archive, or give the parameter remote"))
		}
		if err := job.UnpackContext(body); err != nil {
			return nil, err
		}
	default:
		options["context"] = remote
	}
	res, err := job.Solve(ctx, gateway.SolveRequest{Frontend: build.DockerfileFrontend, FrontendOpt: options})
	if err != nil {
		return nil, err
	}
	return job.Export(res, outputs)
}

// sameOptions are the parameters that the frontend takes as they are, by its names for them.
var sameOptions = map[string]string{
	"filename": "dockerfile", "target": "target", "platform": "platform", "shm-size": "shmsize", "memory": "memory", "memswap": "memswap",
	"cpushares": "cpushares", "cpuperiod": "cpuperiod", "cpuquota": "cpuquota",
}

// frontendOptions translates the parameters of a request.
func frontendOptions(r *http.Request) (map[string]string, error) {
	options := make(map[string]string)
	for name, parameter := range sameOptions {
		if value := r.Form.Get(parameter); value != "" && value != "0" {
			options[name] = value
		}
	}
	if platform := options["platform"]; platform != "" {
		if p, err := platforms.Parse(platform); err != nil || p.OS != "linux" {
			return nil, fmt.Errorf("invalid platform %q: want linux/ARCHITECTURE", platform)
		}
	}
	if httputils.BoolValue(r, "squash") {
		return nil, errors.New("ovnd does not squash images: copy the files into a stage FROM scratch")
	}
	if httputils.BoolValue(r, "nocache") {
		options["no-cache"] = ""
	}
	if httputils.BoolValue(r, "pull") {
		options["image-resolve-mode"] = "pull"
	}
	build.SetNetwork(options, r.Form.Get("networkmode"), r.Form["extrahosts"])
	return options, addJSONOptions(options, r.Form)
}

func addJSONOptions(options map[string]string, query url.Values) error {
	var (
		args      map[string]*string
		labels    map[string]string
		cacheFrom []string
		ulimits   []*units.Ulimit
	)
	for name, to := range map[string]any{"buildargs": &args, "labels": &labels, "cachefrom": &cacheFrom, "ulimits": &ulimits} {
		if text := query.Get(name); text != "" {
			if err := json.Unmarshal([]byte(text), to); err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
		}
	}
	for name, value := range args {
		if value != nil {
			options["build-arg:"+name] = *value
		}
	}
	for name, value := range labels {
		options["label:"+name] = value
	}
	var limits []string
	for _, u := range ulimits {
		if u != nil {
			limits = append(limits, u.String())
		}
	}
	options["ulimit"], options["cache-from"] = strings.Join(limits, ","), strings.Join(cacheFrom, ",")
	return nil
}

func outputsOf(query url.Values) ([]*control.Exporter, error) {
	var outputs []*control.Exporter
	if text := query.Get("outputs"); text != "" {
		if err := json.Unmarshal([]byte(text), &outputs); err != nil {
			return nil, errdefs.InvalidParameter(fmt.Errorf("outputs: %w", err))
		}
	}
	if len(outputs) == 0 || outputs[0] == nil {
		outputs = []*control.Exporter{{Type: build.ImageExporter, Attrs: map[string]string{"name": strings.Join(query["t"], ",")}}}
	}
	return outputs[:1], build.CheckOutputs(outputs[:1])
}

// credentials parses the header X-Registry-Config. Like Docker, it ignores a bad one.
func credentials(header string) func(context.Context, string) *authn.AuthConfig {
	var all map[string]registry.AuthConfig
	_ = json.NewDecoder(base64.NewDecoder(base64.URLEncoding, strings.NewReader(header))).Decode(&all)
	return func(_ context.Context, host string) *authn.AuthConfig {
		for server, c := range all {
			_, rest, hasScheme := strings.Cut(server, "://")
			if hasScheme {
				server = rest
			}
			if own, _, _ := strings.Cut(server, "/"); own == host {
				return &authn.AuthConfig{Username: c.Username, Password: c.Password, IdentityToken: c.IdentityToken, RegistryToken: c.RegistryToken}
			}
		}
		return nil
	}
}
