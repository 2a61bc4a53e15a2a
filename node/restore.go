package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/ovnd/ovnd/internal/cluster"
	"github.com/ovnd/ovnd/internal/cluster/backup"
	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/disk/jsonfile"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/image/containerfs"
	"github.com/ovnd/ovnd/node/config"
	"github.com/ovnd/ovnd/node/internal/images"
)

// ErrHasSwarm reports that [Restore] would overwrite a node's membership of a swarm.
var ErrHasSwarm = errors.New("this node is in a swarm already")

// Restored describes the backup that [Restore] has read.
type Restored struct {
	Created time.Time
	Volumes []string
	Kept    []string // volumes of the backup that this machine still had, with newer data
	Missing []string // volumes that the manager had, and that neither the backup nor this node has
	// Copies are the volumes of other nodes. Their services use them when those nodes have been removed.
	Copies   []RestoredCopy
	Lacking  []string // describes the volumes of other nodes that the backup lacks
	Warnings []string // what else the backup lacks, and what files have not got back
	NoIPv6   bool     // the manager gave its tasks no IPv6: see Config.NoIPv6
	cluster.Placement
}

// A RestoredCopy is a volume of another node that [Restore] has put on this one.
type RestoredCopy struct {
	Node   string // its host name, or its ID if that is not unique
	Volume string // the name on that node
	As     string // the name on this node
	// Outdated means that a service has used another copy of the volume later, so none gets this one. It may be the manager's own.
	Outdated bool
}

// Restore turns the state directory of cfg into that of a backup's manager. The next Run is that
// node, at the addresses of cfg. Restore overwrites neither a swarm nor a volume, and adds nothing
// of an archive that is damaged. unlockKey is for the backup of a swarm with autolock.
func Restore(ctx context.Context, cfg config.Config, archive io.Reader, unlockKey string) (Restored, error) {
	paths, err := config.ResolvePaths(cfg.StateDir)
	if err != nil {
		return Restored{}, err
	}
	r, err := backup.NewReader(archive)
	if err != nil {
		return Restored{}, err
	}
	if paths.HasSwarm() { // before OpenFolders replaces its host name
		return Restored{}, ErrHasSwarm
	}
	cfg.Log, cfg.Hostname = cmp.Or(cfg.Log, slog.Default()), cmp.Or(cfg.Hostname, r.Manifest.Hostname)
	if cfg.Labels == nil {
		cfg.Labels = r.Manifest.Labels
	}
	dirs, err := config.OpenFolders(&cfg, paths)
	if err != nil {
		return Restored{}, err
	}
	defer dirs.Close()
	im, err := images.Open(&cfg, dirs)
	if err != nil {
		return Restored{}, err
	}
	job := restoreJob{cfg: &cfg, archive: r, images: im, clusterDir: dirs.ClusterDir(), staging: statedir.Restoring.In(dirs.RunDir)}
	if err := job.run(ctx, unlockKey); err != nil {
		return Restored{}, err
	}
	return job.result(), nil
}

// A restoreJob unpacks a backup into a staging directory, and then moves the parts to their places.
type restoreJob struct {
	cfg                 *config.Config
	archive             *backup.Reader
	images              *images.Images
	clusterDir, staging string

	names      map[string]backup.Copy // see backup.Manifest.Names
	isOutdated func(nodeID, volume string) bool
	kept       []string // see keepOriginals
	placement  cluster.Placement
	losses     []string // see containerfs.Child.Restore
}

func (j *restoreJob) result() Restored {
	m := &j.archive.Manifest
	r := Restored{Created: m.Created, Kept: j.kept, Lacking: m.Lacking, Placement: j.placement, NoIPv6: m.LacksIPv6()}
	r.Missing = slices.DeleteFunc(m.Omitted, j.images.Volumes.Has)
	r.Warnings = m.Warnings
	for _, loss := range j.losses {
		r.Warnings = append(r.Warnings, "not restored: "+loss)
	}
	for _, name := range slices.Sorted(maps.Keys(j.names)) {
		c := j.names[name]
		if outdated := j.isOutdated(c.NodeID, c.Volume); outdated || c.NodeID != m.NodeID {
			r.Copies = append(r.Copies, RestoredCopy{Node: c.Node, Volume: c.Volume, As: c.As, Outdated: outdated})
		} else {
			r.Volumes = append(r.Volumes, c.As)
		}
	}
	return r
}

// restoreSwarm names the volumes, and writes the manager's state to a directory.
func (j *restoreJob) restoreSwarm(dir, unlockKey string) (err error) {
	m := &j.archive.Manifest
	swarm := cluster.Backup{NodeID: m.NodeID, Store: j.archive.Swarm, Locked: m.Locked}
	if err := swarm.ReadVolumes(unlockKey); err != nil {
		return err
	}
	j.names, j.isOutdated = m.Names(swarm.IsOutdated, j.images.Volumes.Has), swarm.IsOutdated
	own, err := j.images.Volumes.Named() // the machine may be the manager's own
	if err != nil {
		return err
	}
	var copies []cluster.VolumeCopy
	for _, c := range j.names {
		switch {
		case j.isOutdated(c.NodeID, c.Volume):
		case c.NodeID == m.NodeID:
			own = append(own, c.As)
		default:
			copies = append(copies, cluster.VolumeCopy{NodeID: c.NodeID, Volume: c.Volume, As: c.As, Created: m.Created})
		}
	}
	if j.placement, err = swarm.PlaceVolumes(unlockKey, own, copies); err != nil {
		return err
	}
	return swarm.Restore(clusterConfig(j.cfg, dir, ""), unlockKey)
}

func (j *restoreJob) run(ctx context.Context, unlockKey string) (err error) {
	if err := j.clearStaging(); err != nil { // of an interrupted restore
		return err
	}
	defer func() { err = errors.Join(err, j.clearStaging()) }()
	volumes, state := j.stagedVolumes(), filepath.Join(j.staging, "swarm")
	if err := cmp.Or(os.MkdirAll(j.staging, 0o700), atomicfile.MkdirWith(volumes, inode.MkdirAll)); err != nil {
		return err
	}
	if err := j.restoreSwarm(state, unlockKey); err != nil {
		return err
	}
	if err := j.archive.Finish(func(in io.Reader) error { return j.extract(ctx, volumes, in) }); err != nil {
		return err
	}
	if err := j.keepOriginals(volumes); err != nil {
		return err
	}
	return j.commit(volumes, state)
}

// keepOriginals leaves out the manager's volumes that this machine still has, because their data is newer than the
// backup's. A volume's directory keeps the time of its creation, which tells it from another volume of that name.
func (j *restoreJob) keepOriginals(staged string) error {
	for _, name := range j.archive.Manifest.Volumes {
		if !j.images.Volumes.Has(name) {
			continue
		}
		path := filepath.Join(j.images.Volumes.Dir(), name)
		here, err := os.Stat(path)
		saved, savedErr := os.Stat(filepath.Join(staged, name))
		if err := cmp.Or(err, savedErr); err != nil {
			return err
		}
		if !here.ModTime().Equal(saved.ModTime()) {
			return fmt.Errorf("this node has another volume %s already: restore with another --state-dir, or move %s away", name, path)
		}
		delete(j.names, name)
		j.kept = append(j.kept, name)
	}
	return nil
}

// stagedVolumes returns the staging directory of the volumes. It is among the node's volumes, which may be on another disk.
func (j *restoreJob) stagedVolumes() string {
	return filepath.Join(j.images.Volumes.Dir(), statedir.RestoredVolumes)
}

func (j *restoreJob) extract(ctx context.Context, dir string, in io.Reader) error {
	root, err := containerfs.OpenFolder(dir)
	if err != nil {
		return err
	}
	defer root.Close() //nolint:errcheck // only a path
	if j.losses, err = j.images.FileWorker().Restore(ctx, root, in); err != nil {
		return fmt.Errorf("unpack the volumes: %w", err)
	}
	return nil
}

// commit moves the swarm last, so that no service starts without its volumes.
func (j *restoreJob) commit(volumes, state string) error {
	if err := statedir.Swarm.Clear(j.clusterDir, os.RemoveAll); err != nil { // it may say that the node has left a swarm
		return err
	}
	if _, foreign := statedir.Swarm.Split(j.clusterDir); len(foreign) > 0 {
		return fmt.Errorf("%s is not a file of ovnd: move it away, or restore with another --state-dir", foreign[0])
	}
	if err := errors.Join(atomicfile.SyncFileSystem(volumes), atomicfile.SyncFileSystem(j.staging)); err != nil {
		return err
	}
	moves := make(map[string]string)
	for name, c := range j.names {
		moves[name] = c.As
	}
	if err := jsonfile.Save(filepath.Join(volumes, movesFile), moves); err != nil {
		return err
	}
	for from, to := range moves {
		if err := atomicfile.Rename(filepath.Join(volumes, from), filepath.Join(j.images.Volumes.Dir(), to)); err != nil {
			return err
		}
	}
	return atomicfile.Rename(state, j.clusterDir)
}

// movesFile is among the staged volumes while they move. It maps their names there to those on this node.
const movesFile = ".moves.json"

// clearStaging removes the staging directory. If a restore has moved only its volumes, it takes those back first, unless
// a node or guest has run since and may have written to them.
func (j *restoreJob) clearStaging() error {
	isMissing := func(path string) bool {
		_, err := os.Lstat(path)
		return errors.Is(err, fs.ErrNotExist)
	}
	volumes := j.stagedVolumes()
	ofNode, _ := statedir.Swarm.Split(j.clusterDir) // commit has cleared it
	var moves map[string]string
	if len(ofNode) == 0 && isMissing(statedir.Guest.In(filepath.Dir(j.staging))) && !isMissing(filepath.Join(j.staging, "swarm")) {
		_ = jsonfile.Load(filepath.Join(volumes, movesFile), &moves) // then the restore names the volumes that are in its way
	}
	for from, to := range moves {
		staged, moved := filepath.Join(volumes, from), filepath.Join(j.images.Volumes.Dir(), to)
		if isMissing(staged) && !isMissing(moved) {
			if err := atomicfile.Rename(moved, staged); err != nil {
				return err
			}
		}
	}
	if err := atomicfile.Remove(filepath.Join(volumes, movesFile)); err != nil {
		return err
	}
	return errors.Join(j.images.RemoveTree(volumes), statedir.Restoring.Clear(j.staging, j.images.RemoveTree))
}
