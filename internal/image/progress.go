package image

import (
	"fmt"
	"strings"
	"sync"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/ovnd/ovnd/internal/wakeup"
)

// progressInterval is the time between two reports about a download.
const progressInterval = 100 * time.Millisecond

// Statuses of a layer, in Docker's words.
const (
	statusExists      = "Already exists"
	statusDownloading = "Downloading"
	statusDownloaded  = "Download complete"
	statusRetrying    = "Retrying in " // and the seconds
)

// watchDownload reports the progress of a layer until stop is called. Each pull that waits for
// a download watches it, not only the one that has started it.
func (s *Store) watchDownload(l v1.Descriptor, o *PullOptions) (stop func()) {
	done := make(chan struct{})
	var watching sync.WaitGroup
	watching.Go(func() {
		var reported any
		for range wakeup.AlignedTicks(done, progressInterval) {
			if state, ok := s.received.Load(l.Digest); ok && state != reported {
				reported = state
				p := state.(Progress)
				p.ID = short(l.Digest)
				o.report(p)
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
		l.Status = p.Status
		s.layers[p.ID] = l
	}
	var current, total int64
	retrying := ""
	for _, l := range s.layers {
		current, total = current+l.Current, total+l.Total
		if strings.HasPrefix(l.Status, statusRetrying) {
			retrying = max(retrying, ", "+strings.ToLower(l.Status)) // the same choice in any order of the map
		}
	}
	if current == total {
		return Unpacking
	}
	const mb = 1_000_000
	return fmt.Sprintf("downloading: %d of %d MB%s", current/mb, (total+mb-1)/mb, retrying)
}

// Unpacking is the summary of a pull whose layers have all arrived: see [PullOptions].
const Unpacking = "unpacking"
