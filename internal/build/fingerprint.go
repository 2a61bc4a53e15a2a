package build

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"io"
	"io/fs"
	"runtime"

	"github.com/moby/buildkit/session"
	"github.com/tonistiigi/fsutil"
	fstypes "github.com/tonistiigi/fsutil/types"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// This file lets a node find out that a build context is unchanged, without a transfer. ovnd's client offers one more call
// in its BuildKit session, which returns a digest of the context's names, modes and contents. The digest does not rely on
// modification times, so it is never stale.

const service, method = "ovnd.build.v1.Context", "Fingerprint"

// A FingerprintRequest selects files of a context, as a transfer would.
type FingerprintRequest struct {
	Name                     string
	Include, Exclude, Follow []string
}

// askFingerprint returns the fingerprint of a client's files, or "" if the client cannot tell. A transfer then reports any error.
func askFingerprint(ctx context.Context, client session.Caller, req FingerprintRequest) string {
	url := session.MethodURL(service, method)
	text, _ := json.Marshal(req) // it is plain data
	var answer wrapperspb.StringValue
	if !client.Supports(url) || client.Conn().Invoke(client.Context(ctx), url, wrapperspb.Bytes(text), &answer) != nil {
		return ""
	}
	return answer.Value
}

// A FingerprintProvider answers [askFingerprint] for contexts by name. It implements [session.Attachable].
type FingerprintProvider map[string]fsutil.FS

// Register implements [session.Attachable].
func (p FingerprintProvider) Register(server *grpc.Server) {
	server.RegisterService(&grpc.ServiceDesc{ServiceName: service, Methods: []grpc.MethodDesc{{
		MethodName: method,
		Handler: func(_ any, ctx context.Context, decode func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
			var text wrapperspb.BytesValue
			if err := decode(&text); err != nil {
				return nil, err
			}
			sum, err := p.answer(ctx, text.Value)
			return wrapperspb.String(sum), err
		},
	}}}, nil)
}

func (p FingerprintProvider) answer(ctx context.Context, text []byte) (string, error) {
	var req FingerprintRequest
	if err := json.Unmarshal(text, &req); err != nil {
		return "", err
	}
	if p[req.Name] == nil {
		return "", fs.ErrNotExist
	}
	files, err := fsutil.NewFilterFS(p[req.Name], &fsutil.FilterOpt{IncludePatterns: req.Include, ExcludePatterns: req.Exclude, FollowPaths: req.Follow})
	if err != nil {
		return "", err
	}
	return Fingerprint(ctx, fsutil.WithHardlinkReset(files))
}

// batchSize is the number of files that one goroutine reads.
const batchSize = 64

// Fingerprint returns the fingerprint of all files.
func Fingerprint(ctx context.Context, files fsutil.FS) (string, error) {
	var readers errgroup.Group
	readers.SetLimit(min(runtime.GOMAXPROCS(0), 8))
	var batch []*fstypes.Stat
	var sums []hash.Hash
	flush := func() {
		h, entries := sha256.New(), batch
		sums, batch = append(sums, h), nil
		readers.Go(func() error { return writeEntries(h, files, entries) })
	}
	err := files.Walk(ctx, "/", func(_ string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := entry.Info()
		if err != nil || info.Mode()&fs.ModeDevice != 0 { // no transfer has devices
			return err
		}
		if batch = append(batch, info.Sys().(*fstypes.Stat)); len(batch) == batchSize {
			flush()
		}
		return nil
	})
	flush()
	if err := errors.Join(err, readers.Wait()); err != nil {
		return "", err
	}
	all := sha256.New()
	for _, h := range sums {
		all.Write(h.Sum(nil))
	}
	return hex.EncodeToString(all.Sum(nil)), nil
}

func writeEntries(w io.Writer, files fsutil.FS, entries []*fstypes.Stat) error {
	buffer := make([]byte, 64<<10)
	for _, st := range entries {
		fmt.Fprintf(w, "\n%q %o %q", st.Path, st.Mode, st.Linkname)
		if !fs.FileMode(st.Mode).IsRegular() || st.Linkname != "" || st.Size == 0 {
			continue
		}
		f, err := files.Open(st.Path)
		if err != nil {
			return err
		}
		fmt.Fprintf(w, " %d ", st.Size)
		n, err := io.CopyBuffer(w, io.LimitReader(f, st.Size), buffer)
		if err := errors.Join(err, f.Close()); err != nil || n != st.Size {
			return cmp.Or(err, io.ErrUnexpectedEOF)
		}
	}
	return nil
}
