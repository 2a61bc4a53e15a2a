package volumecopy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/internal/cluster/channel"
	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/image/containerfs"
	"github.com/ovnd/ovnd/internal/model"
)

const (
	// reportInterval is the time between two reports of a step. They also show that the node lives.
	reportInterval = 250 * time.Millisecond
	// connectTimeout limits a sender's wait for its receiver.
	connectTimeout = time.Minute
)

var errNoReceiver = fmt.Errorf("the other node has not connected within %v", connectTimeout)

// Volumes are the volumes of a node.
type Volumes interface {
	Dir() string
	Has(name string) bool
	HasOptions(name string) bool
	// IsOfService reports whether a service has used a volume, and MarkService records that.
	IsOfService(name string) bool
	MarkService(name string) error
	Remove(name string) error
}

// A Node has what an agent needs beside its volumes.
type Node interface {
	NodeID() string
	IsManager() bool
	FileWorker() containerfs.Child
	RemoveTree(dir string) error
	// VolumeUsers returns the names of the containers and tasks that mount a volume and have not ended. With stopped, it
	// adds the containers that a user can start again.
	VolumeUsers(name string, stopped bool) []string
	// VolumeChanged is called when a volume has been committed or retired.
	VolumeChanged(name string, exists bool)
	// DialGrant connects to the node that has issued a grant. The error's text calls that node "it".
	DialGrant(ctx context.Context, nodeID, token string) (channel.Stream, error)
	FetchImage(ctx context.Context, image, encodedAuth string) error
}

// An Agent runs the steps that managers ask its node for.
type Agent struct {
	Volumes Volumes
	Node    Node
	Grants  *channel.Grants
	Log     *slog.Logger

	mu     sync.Mutex
	claims map[string]*claim // by the directory of a staged copy
}

// A job is a step that runs.
type job struct {
	*Agent
	Step
	grant    chan string
	progress atomic.Pointer[model.CopyProgress]
	result   Report
}

// Run runs a step, and calls report in this goroutine. The last report has the result.
func (a *Agent) Run(ctx context.Context, step Step, report func(Report)) {
	j := &job{Agent: a, Step: step, grant: make(chan string, 1)}
	j.setProgress(model.CopyProgress{})
	done := make(chan error, 1)
	go func() { done <- j.run(ctx) }()
	for ticks := time.Tick(reportInterval); ; {
		select {
		case token := <-j.grant:
			report(Report{Grant: token})
		case <-ticks:
			report(Report{Progress: *j.progress.Load()})
		case err := <-done:
			j.result.Done, j.result.Progress = true, *j.progress.Load()
			j.result.setError(err)
			report(j.result)
			return
		}
	}
}

func (j *job) setProgress(p model.CopyProgress) { j.progress.Store(&p) }

func (j *job) run(ctx context.Context) error {
	if j.Action == actionFetch {
		return j.Node.FetchImage(ctx, j.Image, j.Auth)
	}
	if !model.IsVolumeName(j.Volume) {
		return cerrdefs.ErrInvalidArgument.WithMessage(fmt.Sprintf("%.255q is not the name of a volume", j.Volume))
	}
	switch j.Action {
	case actionSend:
		return j.send(ctx)
	case actionRetire:
		return j.retire(ctx)
	case actionReceive:
		return j.withStaged(ctx, j.receive)
	case actionRestore:
		return j.withStaged(ctx, j.restore)
	case actionCommit:
		return j.withStaged(ctx, j.commit)
	}
	return fmt.Errorf("it cannot %.50q: upgrade it", j.Action)
}

// checkAccess returns an error for a private volume of a worker's user. Managers trust each other.
func (j *job) checkAccess() error {
	if j.Volumes.IsOfService(j.Volume) || j.Node.IsManager() {
		return nil
	}
	return cerrdefs.ErrPermissionDenied.WithMessage(fmt.Sprintf("no service has used its volume %s, so managers may not read or delete it: mount the volume in a service on that node first", j.Volume))
}

// checkUnused returns a conflict if containers use the volume. See Node.VolumeUsers for stopped.
func (j *job) checkUnused(stopped bool) error {
	const maxNames = 5
	users := j.Node.VolumeUsers(j.Volume, stopped)
	if len(users) == 0 {
		return nil
	}
	return cerrdefs.ErrConflict.WithMessage(fmt.Sprintf("volume %s is in use by %s: stop and remove them, and try again", j.Volume, strings.Join(users[:min(len(users), maxNames)], ", ")))
}

func (j *job) checkSendable() error {
	switch {
	case !j.Volumes.Has(j.Volume):
		return cerrdefs.ErrNotFound.WithMessage(fmt.Sprintf("it has no volume %s", j.Volume))
	case j.Volumes.HasOptions(j.Volume):
		return errHasOptions(j.Volume)
	case j.Last:
		return cmp.Or(j.checkAccess(), j.checkUnused(false))
	}
	return j.checkAccess()
}

func errHasOptions(volume string) error {
	return cerrdefs.ErrInvalidArgument.WithMessage(fmt.Sprintf("volume %s is a tmpfs or a directory of the machine, so it has no files of its own: create it with the same options on the other node, and copy that directory yourself", volume))
}

func (j *job) send(ctx context.Context) error {
	if err := j.checkSendable(); err != nil {
		return err
	}
	conn, err := j.awaitPeer(ctx)
	if err != nil {
		return err
	}
	err = withSocket(ctx, conn, j.Volumes.Dir(), func(volumes *containerfs.Root, peer *os.File) (err error) {
		j.result.Fingerprint, err = j.Node.FileWorker().Send(ctx, volumes, j.Volume, peer, j.Last, j.setProgress)
		return err
	})
	if err != nil {
		return fmt.Errorf("read volume %s: %w", j.Volume, err)
	}
	return j.checkSendable() // a container may have started meanwhile
}

func (j *job) awaitPeer(ctx context.Context) (channel.Stream, error) {
	grant := j.Grants.Issue(j.Peer)
	defer grant.Revoke()
	j.grant <- grant.Token
	ctx, cancel := context.WithTimeoutCause(ctx, connectTimeout, errNoReceiver)
	defer cancel()
	return grant.Wait(ctx)
}

// dialPeer connects to the sender, which may be on this node.
func (j *job) dialPeer(ctx context.Context) (channel.Stream, error) {
	if j.Peer != j.Node.NodeID() {
		conn, err := j.Node.DialGrant(ctx, j.Peer, j.Grant)
		if err != nil {
			return nil, fmt.Errorf("cannot connect to the node that has the data: %w", err)
		}
		return conn, nil
	}
	own, other, err := streamPair()
	if err != nil {
		return nil, err
	}
	if err := j.Grants.Redeem(j.Peer, j.Grant, other); err != nil {
		return nil, errors.Join(err, own.Close(), other.Close())
	}
	return own, nil
}

// retire reads the whole original, so no change that a pass has missed can be lost.
func (j *job) retire(ctx context.Context) error {
	if !j.Volumes.Has(j.Volume) {
		return nil
	}
	if err := cmp.Or(j.checkAccess(), j.checkUnused(true)); err != nil {
		return err
	}
	err := withRoot(j.Volumes.Dir(), func(volumes *containerfs.Root) error {
		matches, err := j.Node.FileWorker().Matches(ctx, volumes, j.Volume, j.Fingerprint, j.setProgress)
		if err == nil && !matches {
			return cerrdefs.ErrConflict.WithMessage(fmt.Sprintf(`volume %s has changed since it was copied, so it stays: delete it with "ovnd volume rm" if you do not need it`, j.Volume))
		}
		return err
	})
	if err := cmp.Or(err, j.checkUnused(true)); err != nil {
		return err
	}
	defer j.Node.VolumeChanged(j.Volume, false)
	return j.removeLater(j.Volume)
}

// removeLater removes a volume at once, and its files in the background. The node's next start completes that.
func (a *Agent) removeLater(volume string) error {
	aside := filepath.Join(a.Volumes.Dir(), "."+model.NewID())
	if atomicfile.Rename(filepath.Join(a.Volumes.Dir(), volume), aside) != nil { // as on a full disk
		return a.Volumes.Remove(volume)
	}
	go a.removeTree(aside)
	return nil
}

// removeTree removes a hidden directory of the volumes that has no record.
func (a *Agent) removeTree(dir string) {
	if err := a.Node.RemoveTree(dir); err != nil {
		a.Log.Warn("cannot remove an unused copy of a volume: it takes disk space until the node's next start", "error", err)
	}
}

func withRoot(dir string, use func(*containerfs.Root) error) error {
	root, err := containerfs.OpenFolder(dir)
	if err != nil {
		return err
	}
	defer root.Close() //nolint:errcheck // only a path
	return use(root)
}
