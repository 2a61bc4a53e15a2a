package node

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"

	"github.com/ovnd/ovnd/internal/cluster"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/node/config"
	"github.com/ovnd/ovnd/node/internal/images"
)

// A step creates a part of the node. Run calls start, and CheckStart calls check instead. check returns the error with
// which start would fail, and changes nothing.
type step struct{ start, check func(*Node) error }

// The steps of a start, each after those whose parts it uses. A guest runs only localSteps.
var (
	localSteps = []step{
		{(*Node).chooseSandboxes, (*Node).checkSandboxes},
		{(*Node).openNetworks, canRead(statedir.LocalNetworks)},
		{(*Node).openImages, func(n *Node) error { return images.CheckOpen(&n.cfg, n.dirs) }},
		{(*Node).openTasks, canRead(statedir.Stored)},
	}
	memberSteps = []step{
		{(*Node).openCluster, (*Node).checkCluster},
	}
)

func (n *Node) runSteps(steps []step) error {
	for _, s := range steps {
		if err := s.start(n); err != nil {
			return err
		}
	}
	return nil
}

// CheckStart returns the error with which Run would fail once the node that runs in the same directories has ended, as
// far as that can be known. It does not disturb that node, and asks no other.
func (n *Node) CheckStart() (err error) {
	if n.dirs, err = config.CheckFolders(&n.cfg, n.paths); err != nil {
		return err
	}
	steps := localSteps
	if !n.isGuest() {
		steps = slices.Concat(localSteps, memberSteps)
	}
	for _, s := range steps {
		if err := s.check(n); err != nil {
			return err
		}
	}
	return nil
}

func (n *Node) checkSandboxes() (err error) {
	if n.cfg.TUN != "" && n.cfg.TUN != config.TUNAuto { // with auto a node starts on any machine
		_, err = n.checkTUN(sandbox.Check)
	}
	return err
}

func (n *Node) checkCluster() error {
	pid, _ := statedir.Paths(n.paths).Running()
	cfg := clusterConfig(&n.cfg, n.dirs.ClusterDir(), n.paths.SwarmSocket)
	return cluster.CheckStart(cfg, n.cfg.Ephemeral, pid, cmp.Or(n.cfg.Test.GossipPort, config.DefaultGossipPort))
}

// canRead returns the check of an entry that a start may find missing or damaged, but has to be allowed to read.
func canRead(entry statedir.Entry) func(*Node) error {
	return func(n *Node) error {
		f, err := os.Open(entry.In(n.dirs.RunDir))
		f.Close() // nil only returns an error
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("state directory: %w", err)
		}
		return nil
	}
}
