package builds

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"syscall"

	"github.com/docker/cli/opts"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/lifecycle"
	"github.com/ovnd/ovnd/internal/build"
)

const buildHelp = `Build an image from a Dockerfile, without root.

PATH is the directory with the build's context. It can also be the URL of an archive,
or "-" for an archive or a Dockerfile on standard input.`

const buildExample = `  ovnd build -t my/app .
  ovnd build --target test --secret id=npmrc,src=$HOME/.npmrc .
  ovnd build --egress audit .   # then "ovnd flows --denied" lists the hosts that it used`

// NewBuildCommand returns the command build.
func NewBuildCommand(c *cli.CLI) *cobra.Command {
	var o Options
	var idFile, metadataFile, egress string
	cmd := &cobra.Command{
		Use: "build [OPTIONS] PATH | URL | -", Short: "Build an image from a Dockerfile", Long: buildHelp, Example: buildExample,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) != 1 {
				return cli.UsageError(cmd, `requires 1 argument: the context, such as "."`, "See")
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := refuseFlags(cmd.Flags()); err != nil {
				return err
			}
			if slices.ContainsFunc(o.Allow, func(e string) bool { return e != build.HostEntitlement }) {
				return errors.New("--allow supports only network.host: insecure steps and devices are not supported")
			}
			o.Context = args[0]
			if load, _ := cmd.Flags().GetBool("load"); load {
				o.Outputs = append(o.Outputs, loadOutput)
			}
			if cmd.Flags().Changed("egress") {
				o.Egress = &egress
			}
			ctx, stop := signal.NotifyContext(cmd.Context(), os.Interrupt, syscall.SIGTERM)
			defer stop()
			api, err := lifecycle.Client(ctx, c)
			if err != nil {
				return err
			}
			built, err := Build(ctx, api, c, o)
			if err != nil {
				return err
			}
			if err := writeJSON(metadataFile, built); err != nil {
				return err
			}
			id := built.imageID()
			if o.Quiet && id != "" {
				fmt.Fprintln(c.Out, id)
			}
			if idFile != "" {
				return os.WriteFile(idFile, []byte(id), 0o644)
			}
			return nil
		},
	}
	f := cmd.Flags()
	o.addFlags(f)
	f.StringVar(&idFile, "iidfile", "", "Write the image's ID to a file")
	f.StringVar(&metadataFile, "metadata-file", "", "Write the image's names and digests to a file, as JSON")
	f.StringVar(&egress, "egress", "", `Let the steps reach only these hosts, or "audit"`)
	addHiddenFlags(f)
	cli.CompleteValues(cmd, "progress", "auto", "plain", "tty", "quiet", "rawjson")
	return cmd
}

// loadOutput is the output that --load stands for.
const loadOutput = "type=docker"

func (o *Options) addFlags(f *pflag.FlagSet) {
	f.StringArrayVarP(&o.Tags, "tag", "t", nil, "Name the image, as NAME[:TAG]")
	f.StringVarP(&o.File, "file", "f", "", `Path of the Dockerfile, or "-" (default PATH/Dockerfile)`)
	f.StringVar(&o.Target, "target", "", "Build this stage instead of the last one")
	f.StringArrayVar(&o.Args, "build-arg", nil, "Set a build argument, as NAME[=VALUE]")
	f.StringArrayVar(&o.Contexts, "build-context", nil, "Add a context, as NAME=PATH or NAME=docker-image://IMAGE")
	f.StringArrayVar(&o.Labels, "label", nil, "Set a label of the image, as NAME=VALUE")
	f.StringArrayVar(&o.Secrets, "secret", nil, "Offer a secret to the steps, as id=NAME[,src=FILE|,env=VARIABLE]")
	f.StringVar(&o.Network, "network", "", `Run the steps on this network, or "none" or "host"`)
	f.StringSliceVar(&o.Allow, "allow", nil, `"network.host" lets RUN --network=host reach this machine`)
	f.StringSliceVar(&o.Hosts, "add-host", nil, "Add a name to /etc/hosts of the steps, as NAME:ADDRESS")
	f.StringSliceVar(&o.Platforms, "platform", nil, "Build for this platform; RUN needs the node's own")
	f.BoolVar(&o.NoCache, "no-cache", false, "Run all steps again")
	f.StringSliceVar(&o.NoCacheStages, "no-cache-filter", nil, "Run the steps of these stages again")
	f.BoolVar(&o.Pull, "pull", false, "Pull the base images, also if the node has them")
	f.BoolVar(&o.Push, "push", false, "Push the image to the registries of its tags")
	f.StringArrayVarP(&o.Outputs, "output", "o", nil, "Write the files (DIRECTORY, type=tar,dest=FILE) or the image (type=docker,dest=FILE)")
	f.StringVar(&o.Progress, "progress", "", "Form of the progress: auto, plain, tty, quiet or rawjson")
	f.BoolVarP(&o.Quiet, "quiet", "q", false, "Print only the image's ID, and the progress of a failed build")
	f.Var((*opts.MemBytes)(&o.ShmSize), "shm-size", "Size of /dev/shm")
	f.VarP((*opts.MemBytes)(&o.Memory), "memory", "m", "Limit the memory of each step")
	f.StringArrayVar(&o.Ulimits, "ulimit", nil, "Set a limit of the steps, as NAME=SOFT[:HARD]")
	f.StringArrayVar(&o.CacheFrom, "cache-from", nil, "")
	f.StringArrayVar(&o.CacheTo, "cache-to", nil, "")
	f.Int64VarP(&o.CPUShares, "cpu-shares", "c", 0, "")
	f.Int64Var(&o.CPUPeriod, "cpu-period", 0, "")
	f.Int64Var(&o.CPUQuota, "cpu-quota", 0, "")
}

const (
	noAttestations = "attestations are not supported, so leave it out"
	noChecks       = "a build prints the same warnings"
)

// refusedFlags are those of docker build that ovnd lacks, with what works instead.
var refusedFlags = map[string]string{
	"annotation": "use --label",
	"attest":     noAttestations,
	"call":       noChecks,
	"check":      noChecks,
	"provenance": noAttestations,
	"sbom":       noAttestations,
	"squash":     "copy the files into a stage FROM scratch",
	"ssh":        "pass a key by --secret",
}

// addHiddenFlags adds the flags of docker build that have no effect here, or are refused.
func addHiddenFlags(f *pflag.FlagSet) {
	for _, name := range []string{"load", "rm", "force-rm", "compress", "disable-content-trust"} {
		f.Bool(name, false, "")
	}
	for _, name := range []string{"builder", "isolation", "memory-swap"} {
		f.String(name, "", "")
	}
	for name := range refusedFlags {
		f.StringArray(name, nil, "")
	}
	f.Lookup("check").NoOptDefVal, f.Lookup("squash").NoOptDefVal = "true", "true"
	f.VisitAll(func(flag *pflag.Flag) { flag.Hidden = flag.Usage == "" })
}

func refuseFlags(f *pflag.FlagSet) (err error) {
	for _, name := range slices.Sorted(maps.Keys(refusedFlags)) {
		values, _ := f.GetStringArray(name) // addHiddenFlags has added it
		isDefault := name == "call" && slices.Equal(values, []string{"build"})
		if slices.ContainsFunc(values, isEnabled) && !isDefault {
			err = errors.Join(err, fmt.Errorf("ovnd build does not support --%s: %s", name, refusedFlags[name]))
		}
	}
	return err
}

// isEnabled reports whether a flag's value asks for its feature, unlike "false" and "type=sbom,disabled=true".
func isEnabled(value string) bool {
	if on, err := strconv.ParseBool(cmp.Or(value, "false")); err == nil {
		return on
	}
	f, _ := fields("", value) // a value of another form disables nothing
	disabled, _ := strconv.ParseBool(f["disabled"])
	return !disabled
}
