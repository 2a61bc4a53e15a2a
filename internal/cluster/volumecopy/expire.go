package volumecopy

import (
	"context"
	"os"
	"path/filepath"
	"time"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/disk/statedir"
)

const (
	// maxStagedAge is how long a node keeps a staged copy that no step uses.
	maxStagedAge = 24 * time.Hour
	// expiryInterval is the time between two looks for such copies. The first one waits as long, so a node that was down
	// for days can still complete a move.
	expiryInterval = time.Hour
)

// ExpireStaged deletes abandoned staged copies until ctx ends.
func (a *Agent) ExpireStaged(ctx context.Context) {
	for backoff.Sleep(ctx, expiryInterval) {
		a.expire(time.Now().Add(-maxStagedAge))
	}
}

// expire deletes the staged copies that were last used before a time.
func (a *Agent) expire(before time.Time) {
	entries, _ := os.ReadDir(a.Volumes.Dir()) // a node may have no volumes
	for _, e := range entries {
		s := staged(filepath.Join(a.Volumes.Dir(), e.Name()))
		if !statedir.IsStagedVolume(string(s)) {
			continue
		}
		if release, holder := a.tryClaim(s, func(error) {}); holder == nil {
			a.expireOne(s, before)
			release()
		}
	}
}

func (a *Agent) expireOne(s staged, before time.Time) {
	info, statErr := os.Stat(string(s)) // each pass renames the index
	r, err := s.load()
	switch {
	case statErr != nil || err != nil || !info.ModTime().Before(before):
	case r.CopyID != "" && !inode.Exists(s.copyDir()) && a.Volumes.Has(r.Volume): // a manager may still repeat the commit
		a.keepOnlyRecord(s)
	default:
		a.Log.Info("deleting the leftovers of a volume's move or restore", "volume", r.Volume)
		if err := a.discard(s); err != nil {
			a.Log.Warn("cannot delete a staged copy: it only takes disk space", "volume", r.Volume, "error", err)
		}
	}
}
