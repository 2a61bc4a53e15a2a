package volumecopy

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/image/containerfs"
	"github.com/ovnd/ovnd/internal/image/containerfs/mirror"
	"github.com/ovnd/ovnd/internal/model"
)

const (
	// maxEarlyPasses limits the passes of a snapshot before the pause.
	maxEarlyPasses = 5
	// quickPass is the time of a pass after which another would not shorten the pause.
	quickPass = 500 * time.Millisecond
	// parallelVolumes is the number of volumes that a pass copies at a time.
	parallelVolumes = 4
	// roomInterval is the time between two looks at the free space while a snapshot is read.
	roomInterval = 250 * time.Millisecond
)

var errDiskFilled = errors.New("the disk has become nearly full, so the node has deleted its snapshot of the volumes: free some space, and try again")

// A Snapshot has temporary copies of some of a node's volumes, in a hidden directory beside them. It is not synced: the
// node's next start removes it.
type Snapshot struct {
	agent *Agent
	dir   string
	names []string
	alive func()
	// dropped is set before the snapshot is deleted under its reader.
	dropped atomic.Bool
}

// NewSnapshot returns an empty snapshot, which the caller has to close. Its methods call alive, also from several
// goroutines, as long as they make progress.
func (a *Agent) NewSnapshot(names []string, alive func()) *Snapshot {
	return &Snapshot{agent: a, dir: filepath.Join(a.Volumes.Dir(), "."+model.NewID()), names: names, alive: alive}
}

// Prepare copies the volumes while containers write to them, until little changes. It fails unless the disk has room
// for the given number of copies.
func (s *Snapshot) Prepare(ctx context.Context, copies int64) error {
	if err := s.checkRoom(ctx, copies); err != nil {
		return err
	}
	var before int64
	for i := range maxEarlyPasses {
		start := time.Now()
		sent, err := s.pass(ctx, false)
		if gainsLittle := i > 0 && sent > before/2; err != nil || gainsLittle || time.Since(start) < quickPass {
			return err
		}
		before = sent
	}
	return nil
}

func (s *Snapshot) checkRoom(ctx context.Context, copies int64) error {
	return withRoot(s.agent.Volumes.Dir(), func(volumes *containerfs.Root) error {
		var total int64
		for _, name := range s.names {
			size, err := s.agent.Node.FileWorker().CopySize(ctx, volumes, name, s.watch(new(model.CopyProgress)))
			if err != nil {
				return err
			}
			total += size
		}
		return volumes.CheckRoom(copies * total)
	})
}

// watch returns a function that stores a child's progress in latest.
func (s *Snapshot) watch(latest *model.CopyProgress) func(model.CopyProgress) {
	return func(p model.CopyProgress) {
		if p != *latest {
			*latest = p
			s.alive()
		}
	}
}

// Finish copies the last changes. Nothing may write to the volumes meanwhile.
func (s *Snapshot) Finish(ctx context.Context) error {
	_, err := s.pass(ctx, true)
	return err
}

func (s *Snapshot) pass(ctx context.Context, last bool) (sent int64, err error) {
	var total atomic.Int64
	all, ctx := errgroup.WithContext(ctx)
	all.SetLimit(parallelVolumes)
	for _, name := range s.names {
		all.Go(func() error {
			var progress model.CopyProgress
			err := s.copyVolume(ctx, name, last, &progress)
			total.Add(progress.Sent)
			return err
		})
	}
	err = all.Wait()
	return total.Load(), err
}

// copyVolume connects two children directly.
func (s *Snapshot) copyVolume(ctx context.Context, name string, last bool, progress *model.CopyProgress) error {
	dir, worker := filepath.Join(s.dir, name), s.agent.Node.FileWorker()
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	inode.StopInheritance(dir)
	sender, receiver, err := socketPair()
	if err != nil {
		return err
	}
	return bothEnds(ctx, func(ctx context.Context, watch func(Report)) error {
		defer sender.Close()
		return withRoot(s.agent.Volumes.Dir(), func(volumes *containerfs.Root) error {
			_, err := worker.Send(ctx, volumes, name, sender, last, func(p model.CopyProgress) {
				s.watch(progress)(p)
				watch(Report{Progress: p})
			})
			return err
		})
	}, func(ctx context.Context, _ func(Report)) error {
		defer receiver.Close()
		return withRoot(dir, func(root *containerfs.Root) error { return worker.Receive(ctx, root, receiver, false, nil) })
	})
}

// Has reports whether the snapshot has a volume.
func (s *Snapshot) Has(name string) bool { return slices.Contains(s.names, name) }

// WriteTar writes the copy of a volume as containerfs.Child.BackUp does, and deletes it. It gives up before running
// services would find the disk full.
func (s *Snapshot) WriteTar(ctx context.Context, name string, to io.Writer) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		for backoff.Sleep(ctx, roomInterval) {
			if mirror.IsNearlyFull(s.dir) {
				s.dropped.Store(true)
				cancel()
				s.agent.removeTree(s.dir) // a write may block for longer
			}
		}
	}()
	defer s.agent.removeTree(filepath.Join(s.dir, name))
	err := withRoot(filepath.Join(s.dir, name, mirror.TreeDir), func(tree *containerfs.Root) error {
		return s.agent.Node.FileWorker().BackUp(ctx, tree, mirror.Top, name, to)
	})
	if s.dropped.Load() {
		return errDiskFilled
	}
	return err
}

// Close deletes the copies. Afterwards the snapshot has no volumes.
func (s *Snapshot) Close() {
	s.names = nil
	s.agent.removeTree(s.dir)
}
