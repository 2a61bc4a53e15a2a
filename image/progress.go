package image

import (
	"fmt"
	"sync"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/ovnd/ovnd/internal/wait/wakeup"
)

// progressInterval is the time between two reports about a download.
const progressInterval = 100 * time.Millisecond

// Statuses of a layer, in Docker's words.
const (
	statusExists      = "Already exists"
	statusDownloading = "Downloading"
	statusDownloaded  = "Download complete"
)

// watchDownload reports the progress of a layer until stop is called. Each pull that waits for
// a download watches it, not only the one that has started it.
func (s *Store) watchDownload(l v1.Descriptor, o *PullOptions) (stop func()) {
	done := make(chan struct{})
	var watching sync.WaitGroup
	watching.Go(func() {
		reported := int64(0)
		for range wakeup.AlignedTicks(done, progressInterval) {
			if n, ok := s.received.Load(l.Digest); ok && n != reported {
				reported = n.(int64)
				o.report(Progress{ID: short(l.Digest), Status: statusDownloading, Current: reported, Total: l.Size})
			}
		}
	})
	return func() {
		close(done)
		watching.Wait()
	}
}

// A summary adds up the downloads of a pull.
type summary struct {
	mu     sync.Mutex
	layers map[string]Progress // that the store lacked, by ID
}

// withSummary returns options that also call o.Summary about the layers that the store lacks.
func (s *Store) withSummary(o *PullOptions, layers []v1.Descriptor) *PullOptions {
	if o.Summary == nil {
		return o
	}
	sum := &summary{layers: make(map[string]Progress)}
	for _, l := range layers {
		if !s.hasLayer(l.Digest) {
			sum.layers[short(l.Digest)] = Progress{Total: l.Size}
		}
	}
	both := *o
	both.Progress = func(p Progress) {
		o.report(p)
		sum.mu.Lock()
		defer sum.mu.Unlock()
		o.Summary(sum.addLocked(p))
	}
	return &both
}

// addLocked records a step, and returns the text for all layers.
func (s *summary) addLocked(p Progress) string {
	if l, ok := s.layers[p.ID]; ok {
		switch p.Status {
		case statusDownloading:
			l.Current = min(p.Current, l.Total)
		case statusDownloaded, statusExists:
			l.Current = l.Total
		}
		s.layers[p.ID] = l
	}
	var current, total int64
	for _, l := range s.layers {
		current, total = current+l.Current, total+l.Total
	}
	if current == total {
		return Unpacking
	}
	const mb = 1_000_000
	return fmt.Sprintf("downloading: %d of %d MB", current/mb, (total+mb-1)/mb)
}

// Unpacking is the summary of a pull whose layers have all arrived: see [PullOptions].
const Unpacking = "unpacking"
