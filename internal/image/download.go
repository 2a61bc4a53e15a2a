package image

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
	"golang.org/x/sys/unix"
)

var (
	errTooLong = errors.New("the registry sends more than the manifest says")
	errNoRange = errors.New("the registry cannot resume a download")
)

// download stores a layer. It continues after interruptions.
func (s *Store) download(ctx context.Context, r *repository, l wantedLayer) error {
	if s.hasIntact(l.Digest) { // another download has just ended
		return nil
	}
	blob, err := s.resumeIngest(l.Digest)
	if err != nil {
		return err
	}
	defer s.received.Delete(l.Digest)
	in, resumed := newReceiver(blob), blob.size > 0
	if l.unpack && !s.isUnpacked(l.diff) {
		in.unpack(l.Digest != l.diff, l.diff)
	}
	switch err := s.fetchWithRetries(ctx, r, l.Descriptor, in); {
	case errors.Is(err, unix.ENOSPC):
		in.abort() // frees the space for others
		return fmt.Errorf("no space for layer %s of %d MiB in %s: %w", short(l.Digest), l.Size>>20, s.dir, err)
	case err != nil:
		in.pause()
		return fmt.Errorf("layer %s: %w", short(l.Digest), err)
	}
	if err = commitDownload(in, l.Digest); resumed && errors.Is(err, errWrongDigest) {
		return s.download(ctx, r, l) // a power cut may have damaged the earlier part, which is gone now
	}
	return err
}

// fetchWithRetries completes a download. The limit for retries counts from the last new data.
func (s *Store) fetchWithRetries(ctx context.Context, r *repository, l v1.Descriptor, in *receiver) error {
	retries := retrier{limit: longRetries, report: func(status string) { s.received.Store(l.Digest, Progress{Status: status}) }}
	retries.isMirror = r.mirror
	if r.peer != nil { // the next source continues the download
		retries.limit = shortRetries
	}
	furthest := in.size
	return retries.do(ctx, func() error {
		err := s.fetchRest(ctx, r, l, in)
		if in.size > furthest { // a download that begins anew may break off at the same point
			furthest = in.size
			retries.reset()
		}
		return err
	})
}

// commitDownload adds a complete download to the store, if it has the digest want.
func commitDownload(in *receiver, want v1.Hash) error {
	got, err := in.finish()
	if err != nil {
		return fmt.Errorf("layer %s: %w", short(want), err)
	}
	if got != want {
		in.abort()
		return wrongDigest(got, want)
	}
	return in.commit()
}

// fetchRest downloads the part of a layer that in lacks.
func (s *Store) fetchRest(ctx context.Context, r *repository, l v1.Descriptor, in *receiver) error {
	if in.size > l.Size {
		if err := in.restart(); err != nil {
			return err
		}
	}
	if in.size == l.Size {
		return nil
	}
	header := make(http.Header)
	if in.size > 0 {
		header.Set("Range", fmt.Sprintf("bytes=%d-", in.size))
	}
	resp, err := r.get(ctx, r.repo.RepositoryStr()+"/blobs/"+l.Digest.String(), header)
	if err != nil {
		return err
	}
	defer resp.Body.Close() //nolint:errcheck // the digest shows whether the download is complete
	if err := alignDownload(resp, in); err != nil {
		return err
	}
	body := &meter{r: io.LimitReader(resp.Body, l.Size-in.size+1), done: in.size, arrived: func(done int64) {
		s.received.Store(l.Digest, Progress{Status: statusDownloading, Current: done, Total: l.Size})
	}}
	switch err := copyData(in, body); {
	case err != nil:
		return err
	case in.size < l.Size:
		return &transientError{error: io.ErrUnexpectedEOF}
	case in.size > l.Size:
		return errors.Join(errTooLong, in.restart())
	}
	return nil
}

// alignDownload checks the response to a request for the rest of a layer, and makes in end where its body begins.
func alignDownload(resp *http.Response, in *receiver) error {
	sent := resp.Header.Get("Content-Range")
	otherRange := resp.StatusCode == http.StatusPartialContent && sent != "" && !strings.HasPrefix(sent, fmt.Sprintf("bytes %d-", in.size))
	refused := resp.StatusCode == http.StatusRequestedRangeNotSatisfiable || resp.StatusCode == http.StatusNotImplemented
	switch {
	case in.size == 0:
	case otherRange, refused:
		return errors.Join(&transientError{error: errNoRange}, in.restart())
	case resp.StatusCode == http.StatusOK: // the registry ignores the range, and sends the whole layer
		return in.restart()
	}
	return transport.CheckError(resp, http.StatusOK, http.StatusPartialContent)
}

// A meter counts the bytes of a download.
type meter struct {
	r       io.Reader
	done    int64
	arrived func(done int64)
}

func (m *meter) Read(b []byte) (int, error) {
	n, err := m.r.Read(b)
	if n > 0 {
		m.done += int64(n)
		m.arrived(m.done)
	}
	return n, err
}
