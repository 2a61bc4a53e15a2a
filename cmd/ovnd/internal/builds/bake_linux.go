package builds

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"sync"
	"syscall"

	"github.com/docker/cli/cli-plugins/metadata"
	composeapi "github.com/docker/compose/v5/pkg/api"
	"github.com/moby/buildkit/exporter/containerimage/exptypes"
	"github.com/moby/moby/client"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/lifecycle"
	"github.com/ovnd/ovnd/internal/build"
)

// Users call bake as `docker buildx bake`, and Compose calls it as the plugin buildx (pkg/compose/build_bake.go there).
// Compose asks for the plugin's version, and runs `bake --file - --progress rawjson --metadata-file FILE` with DOCKER_HOST.
// It shows the lines of JSON on the standard error as progress, and the other lines only after a failure. FILE must
// then have an entry for each target.

// BuildxVersion is the version of buildx that ovnd claims: the oldest that Compose accepts.
const BuildxVersion = "v0.17.0"

// A bake is one call of the command bake.
type bake struct {
	c                                *cli.CLI
	byCompose                        bool
	files, overrides, allow          []string
	progress, metadataFile           string
	sbom, provenance                 string
	load, push, pull, noCache, print bool

	mu    sync.Mutex
	built map[string]Metadata // by target
}

// NewBuildxCommand returns the root command of this program under the name of the plugin buildx.
func NewBuildxCommand(c *cli.CLI) *cobra.Command {
	c.Host = os.Getenv(client.EnvOverrideHost)
	describe := &cobra.Command{Use: metadata.MetadataSubcommandName, RunE: func(*cobra.Command, []string) error {
		return json.NewEncoder(c.Out).Encode(metadata.Metadata{SchemaVersion: "0.1.0", Vendor: "ovnd", Version: BuildxVersion})
	}}
	root := cli.NewGroup("docker-buildx", `The builds of "ovnd compose"`, newBake(c, true), describe)
	cli.SetUsage(root)
	return root
}

// NewBakeCommand returns the command bake.
func NewBakeCommand(c *cli.CLI) *cobra.Command { return newBake(c, false) }

func newBake(c *cli.CLI, byCompose bool) *cobra.Command {
	b := &bake{c: c, byCompose: byCompose, built: make(map[string]Metadata)}
	cmd := &cobra.Command{
		Use: "bake [OPTIONS] [TARGET...]", Short: "Build the images of Compose files and JSON files", Args: cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, names []string) error { return b.run(cmd.Context(), names) },
	}
	f := cmd.Flags()
	f.StringArrayVarP(&b.files, "file", "f", nil, "Read the targets from this file")
	f.StringArrayVar(&b.overrides, "set", nil, "Change targets, as PATTERN.KEY=VALUE")
	f.StringSliceVar(&b.allow, "allow", nil, `"network.host" lets steps reach this machine`)
	f.StringVar(&b.progress, "progress", "plain", "Form of the progress: plain, quiet or rawjson")
	f.StringVar(&b.metadataFile, "metadata-file", "", "Write the images' names and digests to a file, as JSON")
	f.BoolVar(&b.load, "load", false, "Store the images on the node, also if they have other outputs")
	f.BoolVar(&b.push, "push", false, "Push the images to the registries of their tags")
	f.BoolVar(&b.pull, "pull", false, "Pull the base images, also if the node has them")
	f.BoolVar(&b.noCache, "no-cache", false, "Run all steps again")
	f.BoolVar(&b.print, "print", false, "Print the targets, and build nothing")
	f.StringVar(&b.sbom, "sbom", "false", "")
	f.StringVar(&b.provenance, "provenance", "false", "")
	f.String("builder", "", "")
	f.VisitAll(func(flag *pflag.Flag) { flag.Hidden = flag.Usage == "" })
	return cmd
}

func (b *bake) run(ctx context.Context, names []string) error {
	if isEnabled(b.sbom) || isEnabled(b.provenance) {
		return errors.New("--sbom and --provenance: " + noAttestations)
	}
	ctx, stop := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
	defer stop()
	file, err := b.read(ctx)
	if err != nil {
		return err
	}
	if len(names) == 0 {
		names = []string{"default"}
	}
	if names, err = file.targetsOf(names, make(map[string]bool)); err != nil {
		return err
	}
	if b.print {
		return file.print(b.c.Out, names)
	}
	return b.buildAll(ctx, file, names)
}

func (b *bake) buildAll(ctx context.Context, file *bakeFile, names []string) error {
	api, err := lifecycle.Client(ctx, b.c)
	if err != nil {
		return err
	}
	targets, refusals := make(Targets), make(map[string]error) // a refusal counts only if its target is built
	for name := range file.Target {
		targets[name], refusals[name] = b.optionsOf(file, name, slices.Contains(names, name))
	}
	err = targets.Each(ctx, names, func(ctx context.Context, name string, o Options) error {
		err := refusals[name]
		if err == nil {
			err = b.build(ctx, api, name, o)
		}
		if err == nil {
			return nil
		} else if b.byCompose {
			return fmt.Errorf("service %s: %s", name, b.c.Explain(err))
		}
		return fmt.Errorf("target %s: %s", name, b.c.Explain(err))
	})
	if err != nil {
		return err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	return writeJSON(b.metadataFile, b.built)
}

// optionsOf returns the build of a target. One that was not asked for can only be the context of another.
func (b *bake) optionsOf(file *bakeFile, name string, isAsked bool) (Options, error) {
	t, err := file.decode(name)
	o := t.options(name, b.progress)
	o.Pull, o.NoCache, o.CacheTo = o.Pull || b.pull, o.NoCache || b.noCache, t.CacheTo
	o.Push = isAsked && *cmp.Or(t.Push, &b.push)
	if t.Push != nil && !*t.Push {
		o.Outputs = withoutPush(o.Outputs)
	}
	if !isAsked {
		o.Outputs = nil
	}
	if b.load || t.Load || file.isContext(name) {
		o.Outputs = append(o.Outputs, loadOutput)
	}
	if b.byCompose {
		return o, cmp.Or(err, t.check())
	}
	o.Allow = b.allow // a file cannot give itself permissions
	if o.Network == "host" && !slices.Contains(o.Allow, build.HostEntitlement) {
		err = errors.New("it uses the host's network, which needs your permission: add --allow network.host")
	}
	if out, _ := o.outputs(io.Discard); out == nil || len(out.toPush) > 0 { // Compose's name for an unnamed image would lead to Docker Hub
		unnamed := t.Labels[composeapi.ProjectLabel] + composeapi.Separator + t.Labels[composeapi.ServiceLabel]
		o.Tags = slices.DeleteFunc(o.Tags, func(tag string) bool { return tag == unnamed })
	} else if len(o.Tags) == 0 && file.isContext(name) {
		o.Tags = []string{fmt.Sprintf("localhost/bake-context:%.6x", sha256.Sum256(fmt.Append(nil, os.Getenv("PWD"), file.Target[name])))}
	}
	return o, cmp.Or(err, t.check())
}

func (b *bake) build(ctx context.Context, api client.APIClient, name string, o Options) error {
	if b.byCompose && len(o.CacheTo) > 0 { // it hides the standard error
		fmt.Fprintf(b.c.Out, "WARNING: service %s: cache_to %s\n", name, noCacheExport)
		makeCacheDirs(o.CacheTo)
		o.CacheTo = nil
	}
	built, err := Build(ctx, api, b.c, o)
	if err != nil {
		return err
	}
	if b.byCompose { // it compares this with the images of containers
		built[exptypes.ExporterImageDigestKey] = built.imageID()
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.built[name] = built
	return nil
}
