package docker

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/docker/cli/cli/streams"
	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/client"
	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// A stackNetworks is the client of `stack deploy`. Networks cannot be changed, and Docker's
// command skips those that exist without a look at them. So this client lists none, and
// compares where the command would create one. It thereby sees what the command has made of all
// stack files, variables and standard input.
type stackNetworks struct {
	client.APIClient
	warnings io.Writer
	existing map[string]network.Summary // by name
}

// compareNetworks makes `stack deploy` report networks that differ from the stack file.
func (d *dockerCLI) compareNetworks(*cobra.Command, []string) error {
	s := &stackNetworks{APIClient: d.client.APIClient, warnings: d.c.Err, existing: make(map[string]network.Summary)}
	d.client.APIClient = s
	out := streams.NewOut(withoutExisting{d.out, s})
	out.SetIsTerminal(d.out.IsTerminal())
	d.out = out
	return nil
}

// NetworkList implements client.NetworkAPIClient.
func (s *stackNetworks) NetworkList(ctx context.Context, o client.NetworkListOptions) (client.NetworkListResult, error) {
	res, err := s.APIClient.NetworkList(ctx, o)
	if _, ofStack := o.Filters["label"]; !ofStack {
		return res, err
	}
	for _, n := range res.Items {
		s.existing[n.Name] = n
	}
	return client.NetworkListResult{}, err
}

// NetworkCreate implements client.NetworkAPIClient. For an existing network, it returns an error if
// that lacks protection that the stack file asks for, and warns of other differences.
func (s *stackNetworks) NetworkCreate(ctx context.Context, name string, o client.NetworkCreateOptions) (client.NetworkCreateResult, error) {
	have, exists := s.existing[name]
	if !exists {
		return s.APIClient.NetworkCreate(ctx, name, o)
	}
	res := client.NetworkCreateResult{ID: have.ID}
	differences := networkDifferences(&have.Network, &o)
	if len(differences) == 0 {
		return res, nil
	}
	text := fmt.Sprintf(`network %s exists and cannot be changed, but the stack file has %s. To apply that, give the network another name in the file, or remove the stack first with "ovnd stack rm", which keeps its volumes`,
		name, strings.Join(differences, ", "))
	_, wantsEncrypted := o.Options[directory.OptionEncrypted]
	_, isEncrypted := have.Options[directory.OptionEncrypted]
	if wantsEncrypted && !isEncrypted || o.Internal && !have.Internal {
		return res, fmt.Errorf("%s. No service was created or updated", text)
	}
	fmt.Fprintln(s.warnings, "WARNING:", text)
	return res, nil
}

// networkDifferences lists the settings of a stack file that a network does not have.
func networkDifferences(have *network.Network, want *client.NetworkCreateOptions) (list []string) {
	differs := func(key string, have, want any) {
		if have != want {
			list = append(list, fmt.Sprintf("%s: %v", key, want))
		}
	}
	differs("driver", have.Driver, want.Driver)
	differs("attachable", have.Attachable, want.Attachable)
	differs("internal", have.Internal, want.Internal)
	if want.IPAM != nil {
		for _, c := range want.IPAM.Config {
			if c.Subnet.IsValid() && !slices.ContainsFunc(have.IPAM.Config, func(h network.IPAMConfig) bool { return h.Subnet == c.Subnet.Masked() }) {
				list = append(list, "subnet: "+c.Subnet.String())
			}
		}
	}
	options := maps.Clone(have.Options)
	if _, chosen := want.Options[directory.OptionVNIs]; !chosen {
		delete(options, directory.OptionVNIs) // the allocator's
	}
	return slices.Concat(list, mapDifferences("driver_opts", options, want.Options), mapDifferences("labels", have.Labels, want.Labels))
}

func mapDifferences(section string, have, want map[string]string) (list []string) {
	for _, key := range slices.Sorted(maps.Keys(want)) {
		if value, ok := have[key]; !ok || value != want[key] {
			list = append(list, fmt.Sprintf("%s.%s: %q", section, key, want[key]))
		}
	}
	for _, key := range slices.Sorted(maps.Keys(have)) {
		if _, ok := want[key]; !ok {
			list = append(list, fmt.Sprintf("no %s.%s", section, key))
		}
	}
	return list
}

// withoutExisting drops the line in which `stack deploy` says that it creates an existing
// network. Docker's commands write whole lines.
type withoutExisting struct {
	w        io.Writer
	networks *stackNetworks
}

func (o withoutExisting) Write(p []byte) (int, error) {
	if name, ok := strings.CutPrefix(string(p), "Creating network "); ok {
		if _, exists := o.networks.existing[strings.TrimSpace(name)]; exists {
			return len(p), nil
		}
	}
	return o.w.Write(p)
}
