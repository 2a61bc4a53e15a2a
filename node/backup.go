package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/swarm"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/apiserver"
	"github.com/ovnd/ovnd/internal/cluster"
	"github.com/ovnd/ovnd/internal/cluster/backup"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/proc/buildinfo"
)

const (
	// maxOffered limits the volumes in another node's list.
	maxOffered = 100 * apiserver.MaxNodeVolumes
	// maxImageNames limits the names of images in a manifest, in bytes.
	maxImageNames = 64 << 10
)

// Backup implements apiserver.BackupBackend.
func (n *Node) Backup(ctx context.Context, req types.BackupRequest, others apiserver.NodeVolumes) (apiserver.BackupFunc, error) {
	if req.NoVolumes && (req.AllVolumes || len(req.Volumes) > 0) {
		return nil, cerrdefs.ErrInvalidArgument.WithMessage(`"ovnd swarm backup --no-volumes" cannot also choose volumes: leave one of the options out`)
	}
	state, err := n.cluster.Backup()
	if err != nil {
		return nil, err
	}
	plan, err := n.planBackup(ctx, req, state, others)
	if err != nil {
		return nil, err
	}
	unpublished := n.unpublishedImages(ctx, state.Services)
	version, _, _ := buildinfo.Read()
	m := backup.Manifest{
		Version: version, Created: time.Now().UTC().Truncate(time.Second), NodeID: state.NodeID, Hostname: n.cfg.Hostname,
		Labels: n.cfg.Labels, Locked: state.Locked, Volumes: plan.Own, Omitted: plan.Omitted, Copies: plan.Copies, Lacking: plan.Lacking,
		SwarmID: state.SwarmID, Warnings: append(imagesWarning(unpublished, maxImageNames), plan.Warnings...), Coverage: plan.Coverage, NoIPv6: !n.IPv6(),
	}
	m.MarkOutdated(state.IsOutdated)
	return func(ctx context.Context, to io.Writer) (types.BackupResult, error) {
		w, err := backup.NewWriter(to, m, state.Store)
		if err == nil {
			err = n.addVolumes(ctx, w, &m, state.Nodes, others, !req.NoPause)
		}
		if err != nil {
			return types.BackupResult{}, err
		}
		plan.Warnings = append(plan.Warnings, w.Warnings()...)
		return backupResult(plan, state.Locked, unpublished), w.Close()
	}, nil
}

// addVolumes adds all volumes of a manifest.
func (n *Node) addVolumes(ctx context.Context, w *backup.Writer, m *backup.Manifest, nodes []cluster.BackupNode, others apiserver.NodeVolumes, pause bool) error {
	if err := n.backUpVolumes(ctx, w, m.Volumes, pause); err != nil {
		return err
	}
	for i := range nodes {
		if err := fetchVolumes(ctx, w, others, &nodes[i].Node, m.Copies, pause); err != nil {
			return fmt.Errorf("the volumes of node %s: %w", nodes[i].Name, err)
		}
	}
	return nil
}

func (n *Node) planBackup(ctx context.Context, req types.BackupRequest, state *cluster.Backup, others apiserver.NodeVolumes) (*backup.Plan, error) {
	named, err := n.images.Volumes.Named()
	if err != nil {
		return nil, err
	}
	ofServices, err := n.images.Volumes.OfServices()
	if err != nil {
		return nil, err
	}
	named = slices.DeleteFunc(named, n.images.Volumes.IsEmptySlotVolume)
	for _, name := range slices.Concat(req.Volumes, ofServices) { // it may be anonymous
		if n.images.Volumes.Has(name) {
			named = append(named, name)
		}
	}
	slices.Sort(named)
	self := backup.Manager{NodeID: state.NodeID, Name: n.cfg.Hostname, Volumes: slices.Compact(named), OfServices: ofServices}
	for _, c := range state.Spares {
		self.Spares = append(self.Spares, backup.Copy{NodeID: c.NodeID, Volume: c.Volume, As: c.As})
	}
	if req.NoVolumes {
		others = nil
	}
	want := backup.Selection{Services: req.WantsDefault(), Needs: state.Needs, All: req.AllVolumes, Volumes: req.Volumes, AllowMissing: req.AllowMissing}
	want.Target = n.volumeAmong(self.Volumes, req.Target)
	plan, err := backup.NewPlan(want, self, askSources(ctx, state, others), apiserver.MaxNodeVolumes)
	if err != nil {
		return nil, cerrdefs.ErrInvalidArgument.WithMessage(err.Error())
	}
	for _, name := range plan.Own {
		if n.images.Volumes.HasOptions(name) {
			plan.Warnings = append(plan.Warnings, fmt.Sprintf("volume %s is a tmpfs or a directory of the machine, so the backup has only its options", name))
		}
	}
	return plan, nil
}

// volumeAmong returns the first of some volumes whose files are in one of some directories, or "".
func (n *Node) volumeAmong(names []string, dirs []types.FileID) string {
	for _, name := range names {
		var st unix.Stat_t
		err := unix.Stat(filepath.Join(n.images.Volumes.Dir(), name, statedir.VolumeData), &st)
		if err == nil && !n.images.Volumes.HasOptions(name) && slices.Contains(dirs, types.FileID{Device: st.Dev, Inode: st.Ino}) {
			return name
		}
	}
	return ""
}

// askSources asks the other nodes for their volumes, unless others is nil.
func askSources(ctx context.Context, state *cluster.Backup, others apiserver.NodeVolumes) []backup.Source {
	nodes := state.Nodes
	sources, targets := make([]backup.Source, len(nodes)), make([]swarm.Node, len(nodes))
	var expected []string
	for i := range nodes {
		n := &nodes[i]
		sources[i] = backup.Source{NodeID: n.Node.ID, Node: n.Name, Expected: validVolumes(n.Volumes), Err: errors.New("it was not asked"), Unreliable: !n.KeepsData()}
		sources[i].Outdated = slices.DeleteFunc(slices.Clone(n.Volumes), func(name string) bool { return !state.IsOutdated(n.Node.ID, name) })
		targets[i] = n.Node
		expected = append(expected, n.Volumes...)
	}
	if others == nil {
		return sources
	}
	for i, list := range others.List(ctx, targets, validVolumes(expected)) {
		s := &sources[i]
		if s.Err = list.Err; max(len(list.Volumes), len(list.Absent)) > maxOffered {
			s.Err = fmt.Errorf("it lists more than %d volumes", maxOffered)
		}
		if s.Err == nil {
			s.Offered, s.Absent = validVolumes(list.Volumes), list.Absent
		}
	}
	return sources
}

// validVolumes returns the valid names of volumes, sorted and each once.
func validVolumes(names []string) []string {
	names = slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !model.IsVolumeName(name) })
	slices.Sort(names)
	return slices.Compact(names)
}

// fetchVolumes adds those of the copies that are of one node.
func fetchVolumes(ctx context.Context, w *backup.Writer, others apiserver.NodeVolumes, from *swarm.Node, copies []backup.Copy, pause bool) error {
	copies = slices.DeleteFunc(slices.Clone(copies), func(c backup.Copy) bool { return c.NodeID != from.ID })
	if len(copies) == 0 {
		return nil
	}
	names := make([]string, len(copies))
	for i, c := range copies {
		names[i] = c.Volume
	}
	err := others.Fetch(ctx, from, names, pause, func(r io.Reader) error { return w.AddCopies(r, copies) })
	if errors.Is(err, io.ErrUnexpectedEOF) {
		return errors.New("the node has stopped sending in the middle of the copy: if it still runs, its log says why")
	}
	return err
}

func backupResult(p *backup.Plan, locked bool, unpublished []string) types.BackupResult {
	copies := make([]string, len(p.Copies))
	for i, c := range p.Copies {
		copies[i] = c.Volume + " on " + c.Node
	}
	// Together the texts fit into the 4 KiB of an HTTP trailer.
	return types.BackupResult{
		Locked: locked, ByDefault: p.Coverage.ByDefault, Volumes: len(p.Own), Omitted: len(p.Omitted) + len(p.Superseded), Copies: len(p.Copies), Lacking: p.LackingCount,
		CopyNames: joinFirst(copies, ", ", 500), LackingNames: joinFirst(p.Lacking, "; ", 850),
		Ambiguous: joinFirst(p.Ambiguous, "; ", 600), Superseded: joinFirst(p.Superseded, ", ", 300),
		Warnings: joinFirst(append(imagesWarning(unpublished, 700), p.Warnings...), "\n", 1300),
	}
}

// joinFirst joins as many texts as fit into limit bytes of JSON, and counts the rest.
func joinFirst(texts []string, separator string, limit int) string {
	for i, text := range texts {
		encoded, _ := json.Marshal(text) // strings always encode
		if limit -= len(encoded); limit < 0 {
			return fmt.Sprintf("%s and %d more", strings.Join(texts[:i], separator), len(texts)-i)
		}
	}
	return strings.Join(texts, separator)
}
