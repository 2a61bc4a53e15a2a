package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/client"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/dockerapi"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/proc/buildinfo"
	"github.com/ovnd/ovnd/internal/text/printable"
)

const (
	// peersTimeout limits the questions to a manager about its swarm.
	peersTimeout = 5 * time.Second
	// maxOldPeers limits the nodes and guests that a refusal names.
	maxOldPeers = 10
)

// checkPeers returns a refusal for each running node and guest of a manager's swarm that is too old for this version. A
// stopped one can start with this version directly. A manager that is locked or has no quorum cannot list them, and
// passes: the upgrade may be the remedy.
func checkPeers(ctx context.Context, paths statedir.Paths) error {
	ctx, cancel := context.WithTimeout(ctx, peersTimeout)
	defer cancel()
	old := append(oldNodes(ctx, paths.APIHost()), oldGuests(ctx, paths.APIHost())...)
	if more := len(old) - maxOldPeers; more > 0 {
		old = append(old[:maxOldPeers], fmt.Errorf(`"ovnd node ls" and "ovnd guest ls" show %d more`, more))
	}
	return errors.Join(old...)
}

func oldNodes(ctx context.Context, host string) (refusals []error) {
	api, err := dockerapi.NewClient(host)
	if err != nil {
		return nil
	}
	defer api.Close()                                       //nolint:errcheck // nothing was written
	nodes, _ := api.NodeList(ctx, client.NodeListOptions{}) // see checkPeers
	for _, n := range nodes.Items {
		if e := n.Description.Engine; n.Status.State != swarm.NodeStateDown && model.IsOldNode(e.EngineVersion, e.Labels) {
			refusals = append(refusals, buildinfo.TooOld("node "+printable.Text(n.Description.Hostname), printable.Text(e.EngineVersion)))
		}
	}
	return refusals
}

func oldGuests(ctx context.Context, host string) (refusals []error) {
	api, err := cli.NewClient(host)
	if err != nil {
		return nil
	}
	defer api.Close()
	guests, _ := api.Guests(ctx) // see checkPeers
	for _, g := range guests {
		if g.State == types.GuestConnected && buildinfo.IsBefore(g.Version, wire.RevisionMinor) {
			refusals = append(refusals, buildinfo.TooOld("guest "+g.Name, g.Version))
		}
	}
	return refusals
}
