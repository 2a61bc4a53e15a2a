package builds

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"

	"github.com/docker/cli/cli-plugins/metadata"
	"github.com/moby/buildkit/exporter/containerimage/exptypes"
	"github.com/moby/buildkit/frontend/dockerui"
	"github.com/moby/moby/client"
	"github.com/moby/moby/client/pkg/jsonmessage"
	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// This file is the part of the plugin buildx that Compose uses (pkg/compose/build_bake.go there). Compose asks for the
// plugin's version, and runs `bake --file - --progress rawjson --metadata-file FILE` with DOCKER_HOST. It shows
// the lines of JSON on the standard error as progress, and the other lines only after a failure. FILE must
// then have an entry for each target.

// bakeVersion is the oldest version of buildx that Compose accepts.
const bakeVersion = "v0.17.0"

// A bakeFile is the standard input of bake.
type bakeFile struct {
	Group  struct{ Default struct{ Targets []string } }
	Target map[string]bakeTarget
}

// A bakeTarget is the build of one service.
type bakeTarget struct {
	Context, Dockerfile, Target, Network, Call    string
	Contexts, Args, Labels                        map[string]string
	Tags, Secret, SSH, Platforms, Ulimits, Output []string
	Attest, Entitlements                          []string
	Pull                                          bool

	Inline        string            `json:"dockerfile-inline"`
	CacheFrom     []string          `json:"cache-from"`
	CacheTo       []string          `json:"cache-to"`
	NoCache       bool              `json:"no-cache"`
	NoCacheFilter []string          `json:"no-cache-filter"`
	ShmSize       int64             `json:"shm-size,string"`
	ExtraHosts    map[string]string `json:"extra-hosts"`
}

// A bake is one call of the command bake.
type bake struct {
	c                      *cli.CLI
	progress, metadataFile string
	sbom, provenance       string

	mu    sync.Mutex
	built map[string]map[string]string // the metadata, by target
}

// NewBuildxCommand returns the root command of this program under the name of the plugin buildx.
func NewBuildxCommand(c *cli.CLI) *cobra.Command {
	c.Host = os.Getenv(client.EnvOverrideHost)
	b := &bake{c: c, built: make(map[string]map[string]string)}
	cmd := &cobra.Command{Use: "bake", Args: cli.NoArgs, RunE: func(cmd *cobra.Command, _ []string) error { return b.run(cmd.Context()) }}
	f := cmd.Flags()
	f.StringVar(&b.progress, "progress", "", "")
	f.StringVar(&b.metadataFile, "metadata-file", "", "")
	f.StringVar(&b.sbom, "sbom", "false", "")
	f.StringVar(&b.provenance, "provenance", "false", "")
	for _, name := range []string{"file", "allow", "builder"} {
		f.StringArray(name, nil, "")
	}
	describe := &cobra.Command{Use: metadata.MetadataSubcommandName, RunE: func(*cobra.Command, []string) error {
		return json.NewEncoder(c.Out).Encode(metadata.Metadata{SchemaVersion: "0.1.0", Vendor: "ovnd", Version: bakeVersion})
	}}
	root := cli.NewGroup("docker-buildx", `The builds of "ovnd compose"`, cmd, describe)
	cli.SetUsage(root)
	return root
}

func (b *bake) run(ctx context.Context) error {
	if b.sbom != "false" || b.provenance != "false" {
		return errors.New("--sbom and --provenance: " + refusedFlags["attest"])
	}
	var file bakeFile
	if err := json.NewDecoder(b.c.In).Decode(&file); err != nil {
		return fmt.Errorf("read the builds of Compose: %w", err)
	}
	ctx, stop := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
	defer stop()
	targets := make(Targets)
	for name, t := range file.Target {
		targets[name] = t.options(name, b.progress)
	}
	err := targets.Each(ctx, file.Group.Default.Targets, func(ctx context.Context, name string, o Options) error {
		if err := b.build(ctx, name, file.Target[name], o); err != nil {
			return fmt.Errorf("service %s: %s", name, b.c.Explain(err))
		}
		return nil
	})
	if err != nil {
		return err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	text, err := json.Marshal(b.built)
	return errors.Join(err, os.WriteFile(b.metadataFile, text, 0o600))
}

func (b *bake) build(ctx context.Context, name string, t bakeTarget, o Options) error {
	if err := t.check(); err != nil {
		return err
	}
	if len(t.CacheTo) > 0 { // Compose's specification says to ignore it
		fmt.Fprintf(b.c.Out, "WARNING: service %s: cache_to has no effect: %s\n", name, refusedFlags["cache-to"])
	}
	api, err := b.c.Docker()
	if err != nil {
		return err
	}
	id, err := Build(ctx, api, b.c, o)
	if err != nil {
		return err
	}
	if slices.Contains(t.Output, "type=registry") {
		for _, tag := range o.Tags {
			if err := push(ctx, api, tag); err != nil {
				return fmt.Errorf("push %s: %w", tag, err)
			}
		}
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.built[name] = map[string]string{exptypes.ExporterImageDigestKey: id}
	return nil
}

// push pushes an image with the node's credentials.
func push(ctx context.Context, api client.APIClient, image string) error {
	progress, err := api.ImagePush(ctx, image, client.ImagePushOptions{})
	if err != nil {
		return err
	}
	defer progress.Close() //nolint:errcheck // it was only read
	return jsonmessage.DisplayJSONMessagesStream(progress, io.Discard, 0, false, nil)
}

// check refuses what the node's builder lacks, in the words of Compose.
func (t *bakeTarget) check() error {
	isEnabled := func(attest string) bool { return !strings.HasSuffix(attest, ",disabled=true") }
	switch {
	case t.Call != "":
		return errors.New("ovnd has no build --check: a build prints the same warnings")
	case len(t.SSH) > 0:
		return errors.New("ssh: ovnd's builds reach no SSH agent: pass a key by secrets")
	case len(t.Platforms) > 1:
		return errors.New("platforms: ovnd builds for one platform: name it with the key platform of the service")
	case slices.ContainsFunc(t.Attest, isEnabled):
		return errors.New("sbom and provenance: " + refusedFlags["attest"])
	}
	return nil
}

func (t *bakeTarget) options(name, progress string) Options {
	// Compose escapes these two for the templates of bake files.
	unescape := strings.NewReplacer("$${", "${").Replace
	o := Options{
		Name: name, Context: t.Context, File: t.Dockerfile, Inline: unescape(t.Inline), Tags: t.Tags, Labels: pairs(t.Labels), Contexts: pairs(t.Contexts),
		Secrets: t.Secret, Ulimits: t.Ulimits, NoCacheStages: t.NoCacheFilter, CacheFrom: t.CacheFrom, Target: t.Target,
		Platform: strings.Join(t.Platforms, ","), Network: t.Network, NoCache: t.NoCache, Pull: t.Pull, ShmSize: t.ShmSize, Progress: progress,
		Allow: t.Entitlements,
	}
	if o.File == filepath.Join(o.Context, dockerui.DefaultDockerfileName) {
		o.File = "" // the frontend also finds it in lower case
	}
	for _, arg := range pairs(t.Args) {
		o.Args = append(o.Args, unescape(arg))
	}
	for host, addrs := range t.ExtraHosts {
		for addr := range strings.SplitSeq(addrs, ",") {
			o.Hosts = append(o.Hosts, host+"="+addr)
		}
	}
	slices.Sort(o.Hosts)
	return o
}

// pairs returns the entries of a map as NAME=VALUE.
func pairs(m map[string]string) (list []string) {
	for name, value := range m {
		list = append(list, name+"="+value)
	}
	slices.Sort(list)
	return list
}
