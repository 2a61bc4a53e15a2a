package docker

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/docker/cli/cli/command/inspect"
	"github.com/docker/cli/opts"
	"github.com/moby/moby/client"
	"github.com/spf13/cobra"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

const (
	volumeListHelp = `List volumes, with their nodes, sizes, users and last use.

A manager also lists the volumes of services on other nodes. With --quiet it
lists only its own, unless --node names another node.`
	volumeInspectHelp = `Display detailed information on one or more volumes.

A manager shows each node's copy. With --format it shows only its own, if it
has one.`
	volumeRemoveHelp = `Remove one or more volumes that no container or task uses.

A manager also removes a service's volume from another node. If services have
used the name on several nodes, choose one with --node.`
)

// showsSize matches the formats that need the sizes, for which nodes walk through their volumes.
var showsSize = regexp.MustCompile(`^(|table|json)$|Size|{{\s*(json\s+)?\.\s*}}`)

// A volumeCommand is the body of a command that reaches the volumes of all nodes. node is the value of --node.
type volumeCommand func(cmd *cobra.Command, api *ovnd.Client, node string, args []string) error

// adoptVolume gives the commands of `volume` ovnd's own bodies, behind Docker's flags.
func (d *dockerCLI) adoptVolume(group *cobra.Command) {
	d.acrossNodes(cli.Find(group, "ls"), volumeListHelp, d.listVolumes)
	d.acrossNodes(cli.Find(group, "inspect"), volumeInspectHelp, d.inspectVolumes)
	d.acrossNodes(cli.Find(group, "rm"), volumeRemoveHelp, d.removeVolumes)
}

// acrossNodes keeps Docker's body for a daemon without ovnd's calls, such as a node of 0.12.
func (d *dockerCLI) acrossNodes(cmd *cobra.Command, help string, run volumeCommand) {
	node, docker := cmd.Flags().String("node", "", `Only the volumes of this node: its name, its ID, or "self"`), cmd.RunE
	cmd.Long = help
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if cmd.Flags().Changed("cluster") { // Docker's volumes of CSI plugins
			return docker(cmd, args)
		}
		api, err := d.c.API()
		if err != nil {
			return err
		}
		defer api.Close()
		switch err := run(cmd, api, *node, args); {
		case !errors.Is(err, ovnd.ErrUnknownCall):
			return err
		case *node != "" && *node != "self":
			return errors.New("--node needs a manager with this version of ovnd: upgrade the node")
		}
		return docker(cmd, args)
	}
}

func (d *dockerCLI) listVolumes(cmd *cobra.Command, api *ovnd.Client, node string, _ []string) error {
	flags := cmd.Flags()
	quiet, _ := flags.GetBool("quiet") // the flags exist
	format, _ := flags.GetString("format")
	if quiet && node == "" {
		node = "self" // "volume rm $(volume ls -q)" must not sweep the other nodes
	}
	report, err := api.Volumes(cmd.Context(), types.VolumeRequest{
		Node: node, Filters: flags.Lookup("filter").Value.(*opts.FilterOpt).Value(), Sizes: !quiet && showsSize.MatchString(format),
	})
	if err != nil {
		return err
	}
	defer d.c.Warn(report.Warnings)
	return writeVolumes(d.out, report.Volumes, format, quiet)
}

func (d *dockerCLI) inspectVolumes(cmd *cobra.Command, api *ovnd.Client, node string, names []string) error {
	format, _ := cmd.Flags().GetString("format") // the flag exists
	var refs, warnings []string                  // refs has a name for each copy, and for each error
	var results []func() (any, []byte, error)
	for _, name := range names {
		report, err := findCopies(cmd.Context(), api, types.VolumeRequest{Name: name, Node: node, Sizes: showsSize.MatchString(format)}, format != "")
		if errors.Is(err, ovnd.ErrUnknownCall) {
			return err
		}
		if warnings = append(warnings, report.Warnings...); err != nil {
			refs, results = append(refs, name), append(results, func() (any, []byte, error) { return nil, nil, err })
		}
		for _, v := range report.Volumes {
			refs, results = append(refs, name), append(results, func() (any, []byte, error) { return v, nil, nil })
		}
	}
	slices.Sort(warnings)
	d.c.Warn(slices.Compact(warnings))
	return inspect.Inspect(d.out, refs, format, func(string) (any, []byte, error) {
		next := results[0]
		results = results[1:]
		return next()
	})
}

// findCopies returns at least one volume, or an error. With preferOwn the node's own copy hides the others, because a
// script expects one line for a name.
func findCopies(ctx context.Context, api *ovnd.Client, req types.VolumeRequest, preferOwn bool) (types.VolumeReport, error) {
	notFound := cerrdefs.ErrNotFound.WithMessage(fmt.Sprintf("get %s: no such volume", req.Name))
	if req.Name == "" { // it would mean all
		return types.VolumeReport{}, notFound
	}
	if own := req; preferOwn && req.Node == "" {
		own.Node = "self"
		if report, err := api.Volumes(ctx, own); err != nil || len(report.Volumes) > 0 {
			return report, err
		}
	}
	report, err := api.Volumes(ctx, req)
	if err == nil && len(report.Volumes) == 0 {
		err = notFound
	}
	return report, err
}

func (d *dockerCLI) removeVolumes(cmd *cobra.Command, api *ovnd.Client, node string, names []string) error {
	force, _ := cmd.Flags().GetBool("force") // the flag exists
	var errs []error
	for _, name := range names {
		switch err := api.RemoveVolume(cmd.Context(), name, node); {
		case errors.Is(err, ovnd.ErrUnknownCall):
			return err
		case err == nil, force && cerrdefs.IsNotFound(err):
			fmt.Fprintln(d.out, name)
		default:
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// VolumePrune implements client.VolumeAPIClient. Docker's client would drop the node's warnings. Its commands ask for
// named volumes by a filter.
func (s *apiClient) VolumePrune(ctx context.Context, o client.VolumePruneOptions) (client.VolumePruneResult, error) {
	api, err := s.cli.API()
	if err != nil {
		return client.VolumePruneResult{}, err
	}
	defer api.Close()
	report, err := api.PruneVolumes(ctx, o.Filters)
	s.cli.Warn(report.Warnings)
	return client.VolumePruneResult{Report: report.PruneReport}, err
}
