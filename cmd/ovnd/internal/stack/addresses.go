package stack

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/moby/moby/client"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/model"
)

// releaseTimeout limits the end of a reservation, which follows an interrupt too.
const releaseTimeout = 5 * time.Second

// planAddresses finds the fixed addresses that services do not have yet. If a manager cannot allocate them, they are
// left out with a warning, as in the versions without them.
func (d *deployment) planAddresses(ctx context.Context) error {
	d.newAddrs = make(map[string][]netip.Addr)
	for _, r := range d.services {
		had := r.earlierAddrs()
		for _, n := range r.Spec.TaskTemplate.Networks {
			addrs := slices.DeleteFunc(model.FixedAddrs(&r.Spec, n), func(addr netip.Addr) bool { return had[addr] })
			if len(addrs) == 0 {
				continue
			}
			obstacle, err := FixedAddrObstacle(ctx, d.Docker)
			switch {
			case err != nil:
				return err
			case obstacle != "":
				delete(n.DriverOpts, model.OptionFixedAddr)
				d.CLI.Warn([]string{fmt.Sprintf("service %s: ipv4_address %s has no effect: %s", r.name(), addrs[0], obstacle)})
			default:
				d.newAddrs[n.Target] = append(d.newAddrs[n.Target], addrs...)
			}
		}
	}
	return nil
}

// FixedAddrObstacle returns why the swarm cannot give services fixed addresses, or "" if it can.
func FixedAddrObstacle(ctx context.Context, docker client.APIClient) (string, error) {
	nodes, err := docker.NodeList(ctx, client.NodeListOptions{Filters: make(client.Filters).Add("role", "manager")})
	if manager, found := model.WithoutFixedAddrs(nodes.Items); found {
		return "manager " + manager + " cannot allocate fixed addresses: upgrade or demote it", nil
	}
	return "", err
}

// earlierAddrs returns the addresses that were fixed for the service before the deployment.
func (r *service) earlierAddrs() map[netip.Addr]bool {
	if r.before == nil {
		return nil
	}
	had := make(map[netip.Addr]bool)
	for _, n := range r.before.Spec.TaskTemplate.Networks {
		for _, addr := range model.FixedAddrs(&r.before.Spec, n) {
			had[addr] = true
		}
	}
	return had
}

// reserve keeps addresses from the services that start before their owners. With nil it ends the reservation.
func (d *deployment) reserve(ctx context.Context, addrs map[string][]netip.Addr) error {
	if len(d.newAddrs) == 0 {
		return nil
	}
	api, err := d.CLI.API()
	if err != nil {
		return err
	}
	defer api.Close()
	return api.ReserveAddresses(ctx, model.Reservation{Stack: d.stack.Name, Addrs: addrs})
}

// release ends the reservation. Each service that exists keeps its own addresses.
func (d *deployment) release(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseTimeout)
	defer cancel()
	if err := d.reserve(ctx, nil); err != nil {
		d.CLI.Warn([]string{"the stack's fixed addresses stay reserved for services: " + cli.WithoutDaemon(err)})
	}
}
