package stack

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/client"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/stackfile"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// planNetworks returns the stack's networks that do not exist yet, and checks the others.
func (d *deployment) planNetworks(ctx context.Context) (missing []network.CreateRequest, err error) {
	for _, want := range d.stack.ExternalNetworks {
		if err := d.checkExternal(ctx, want); err != nil {
			return nil, err
		}
	}
	existing, err := d.Docker.NetworkList(ctx, client.NetworkListOptions{Filters: ofStack(d.stack.Name)})
	if err != nil {
		return nil, err
	}
	for _, want := range d.stack.Networks {
		i := slices.IndexFunc(existing.Items, func(n network.Summary) bool { return n.Name == want.Name })
		if i < 0 {
			missing = append(missing, want)
		} else if err := d.compareNetwork(&existing.Items[i].Network, &want); err != nil {
			return nil, err
		}
	}
	return missing, nil
}

func (d *deployment) checkExternal(ctx context.Context, want stackfile.ExternalNetwork) error {
	name := want.Name
	res, err := d.Docker.NetworkInspect(ctx, name, client.NetworkInspectOptions{})
	_, isEncrypted := res.Network.Options[directory.OptionEncrypted]
	switch {
	case cerrdefs.IsNotFound(err):
		return fmt.Errorf(`network %s is external, but the swarm does not have it: create it with "ovnd network create %[1]s"`, name)
	case err == nil && res.Network.Scope != "swarm":
		return fmt.Errorf("network %s is external, but belongs to this node alone: services need one of driver overlay", name)
	case err == nil && want.Internal && !res.Network.Internal:
		return fmt.Errorf(`network %s is not internal, as the stack file says: create it again with "ovnd network create --internal", or remove that key`, name)
	case err == nil && want.Encrypted && !isEncrypted:
		return fmt.Errorf(`network %s is not encrypted, as the stack file says: create it again with "ovnd network create --opt encrypted", or remove that option`, name)
	}
	return err
}

// compareNetwork returns an error if an existing network lacks protection that the stack file asks for, and warns of
// other differences. Networks cannot be changed.
func (d *deployment) compareNetwork(have *network.Network, want *network.CreateRequest) error {
	differences := networkDifferences(have, want)
	if len(differences) == 0 {
		return nil
	}
	text := fmt.Sprintf(`network %s exists and cannot be changed, but the stack file has %s. To apply that, give the network another name in the file, or remove the stack first with "ovnd stack rm", which keeps its volumes`,
		want.Name, strings.Join(differences, ", "))
	if isMoreOpen(have, want) {
		return errors.New(text)
	}
	d.CLI.Warn([]string{text})
	return nil
}

// isMoreOpen reports whether a network lets in or shows more than the stack file says.
func isMoreOpen(have *network.Network, want *network.CreateRequest) bool {
	for option, value := range have.Options {
		if strings.HasPrefix(option, directory.OptionVTEPPrefix) && want.Options[option] != value {
			return true
		}
	}
	_, wantsEncrypted := want.Options[directory.OptionEncrypted]
	_, isEncrypted := have.Options[directory.OptionEncrypted]
	return wantsEncrypted && !isEncrypted || want.Internal && !have.Internal || have.Attachable && !want.Attachable
}

func (d *deployment) createNetwork(ctx context.Context, n *network.CreateRequest) error {
	fmt.Fprintln(d.Out, "Creating network", n.Name)
	res, err := d.Docker.NetworkCreate(ctx, n.Name, client.NetworkCreateOptions{
		Driver: n.Driver, Options: n.Options, Labels: n.Labels, IPAM: n.IPAM, Internal: n.Internal, Attachable: n.Attachable,
	})
	if err != nil {
		return fmt.Errorf("network %s: %w", n.Name, err)
	}
	d.CLI.Warn(res.Warning)
	return nil
}

// networkDifferences lists the settings of a stack file that a network does not have.
func networkDifferences(have *network.Network, want *network.CreateRequest) (list []string) {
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
