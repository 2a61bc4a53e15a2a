package build

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"strings"
	"time"

	"github.com/moby/buildkit/session/upload"
	"github.com/moby/buildkit/solver/pb"
	"github.com/opencontainers/go-digest"

	"github.com/ovnd/ovnd/internal/host/envproxy"
)

// uploadHost is the host in the URL of a context that the client reads from its standard input.
const uploadHost = "buildkit-session"

// answerTimeout limits the wait for a server's headers.
const answerTimeout = time.Minute

// download fetches the URL of an ADD or a context, and returns a directory with that one file. It fetches in each build,
// so the cache is never stale.
func (j *Job) download(op *pb.SourceOp, v *vertex) (dir string, err error) {
	from, err := url.Parse(op.Identifier)
	if err != nil {
		return "", err
	}
	if dir, err = j.newDir(); err != nil {
		return "", err
	}
	name := path.Base(path.Join("/", cmp.Or(op.Attrs[pb.AttrHTTPFilename], from.Path)))
	if name == "/" {
		name = "download"
	}
	f, err := os.OpenFile(filepath.Join(dir, name), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600) //nolint:forbidigo // temporary
	if err != nil {
		return "", err
	}
	defer f.Close()
	want := digest.Digest(op.Attrs[pb.AttrHTTPChecksum])
	algorithm, h := digest.SHA256, sha256.New()
	if want.Validate() == nil {
		algorithm, h = want.Algorithm(), want.Algorithm().Hash()
	}
	to := &limitedWriter{w: io.MultiWriter(f, h)}
	modified, err := j.fetch(from, to)
	if err := errors.Join(err, f.Close()); err != nil {
		return "", err
	}
	if got := digest.NewDigest(algorithm, h); want != "" && got != want {
		return "", fmt.Errorf("digest mismatch: %s has %s, and ADD --checksum says %s", from.Redacted(), got, want)
	}
	v.status(to.written, "downloading:")
	return dir, os.Chtimes(f.Name(), modified, modified)
}

// fetch copies a URL, and returns the time of its last change.
func (j *Job) fetch(from *url.URL, to io.Writer) (modified time.Time, err error) {
	modified = time.Unix(0, 0)
	if from.Host == uploadHost && j.client.Session != nil {
		return modified, j.pullUpload(from, to)
	}
	transport, done, err := j.transport()
	if err != nil {
		return modified, err
	}
	defer done()
	req, err := http.NewRequestWithContext(j.ctx, http.MethodGet, from.String(), nil)
	if err != nil {
		return modified, err
	}
	if err := j.authorize(req); err != nil {
		return modified, err
	}
	res, err := (&http.Client{Transport: transport}).Do(req)
	if err != nil {
		return modified, err
	}
	defer res.Body.Close() //nolint:errcheck // only read
	if res.StatusCode != http.StatusOK {
		return modified, fmt.Errorf("%s: %s", from.Redacted(), res.Status)
	}
	if t, err := http.ParseTime(res.Header.Get("Last-Modified")); err == nil {
		modified = t
	}
	_, err = io.Copy(to, res.Body)
	return modified, err
}

// authorize adds the client's secret for a request's host, if it has one of those that BuildKit uses.
func (j *Job) authorize(req *http.Request) error {
	for _, kind := range []struct{ prefix, scheme string }{{"HTTP_AUTH_HEADER_", ""}, {"HTTP_AUTH_TOKEN_", "Bearer "}} {
		value, found, err := j.secret(kind.prefix+req.URL.Hostname(), true)
		if found {
			req.Header.Set("Authorization", kind.scheme+strings.TrimSpace(string(value)))
		}
		if found || err != nil {
			return err
		}
	}
	return nil
}

func (j *Job) pullUpload(from *url.URL, to io.Writer) error {
	ctx, cancel := context.WithCancel(j.ctx)
	defer cancel()
	caller, err := j.client.Session(ctx, "")
	if err != nil {
		return err
	}
	up, err := upload.New(ctx, caller, from)
	if err != nil {
		return err
	}
	_, err = up.WriteTo(to)
	return err
}

// transport connects from the node, as Docker does. With a network or a list of allowed hosts it connects from a sandbox, as a step would.
func (j *Job) transport() (t *http.Transport, done func(), err error) {
	t = envproxy.NewTransport()
	t.DisableCompression, t.ResponseHeaderTimeout = true, answerTimeout
	network := j.currentNetwork()
	if network == (Network{}) {
		return t, func() {}, nil
	}
	t.Proxy = nil
	t.DialContext, done, err = j.builder.cfg.Steps.Dialer(j.ctx, network)
	return t, done, err
}

// A limitedWriter refuses more than a context may have.
type limitedWriter struct {
	w       io.Writer
	written int64
}

func (l *limitedWriter) Write(b []byte) (int, error) {
	l.written += int64(len(b))
	if l.written > maxContextBytes {
		return 0, fmt.Errorf("the download has more than %d GiB", maxContextBytes>>30)
	}
	return l.w.Write(b)
}
