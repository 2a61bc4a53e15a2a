package build

import (
	"archive/tar"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/buildkit/session"
	"github.com/moby/buildkit/session/filesync"
	"github.com/moby/buildkit/solver/pb"
	"github.com/tonistiigi/fsutil"
	fstypes "github.com/tonistiigi/fsutil/types"

	"github.com/ovnd/ovnd/internal/image/containerfs"
)

// The limits of a context, and of a download.
const (
	maxContextBytes = 32 << 30
	maxContextFiles = 2_000_000
)

// A budget counts the files of a context.
type budget struct{ bytes, files int64 }

func (b *budget) take(size int64) error {
	b.bytes += min(size, maxContextBytes+1)
	b.files++
	if b.bytes > maxContextBytes || b.files > maxContextFiles {
		return cerrdefs.ErrInvalidArgument.WithMessage(fmt.Sprintf(
			"the build context has more than %d GiB or %d files: leave some out by .dockerignore", maxContextBytes>>30, maxContextFiles))
	}
	return nil
}

// UnpackContext takes the context from a tar archive, compressed or not.
func (j *Job) UnpackContext(archive io.Reader) error {
	dir, err := j.unpack(archive, workFiles())
	if err == nil {
		err = removeOwn(dir)
	}
	if err != nil {
		return fmt.Errorf("unpack the build context: %w", err)
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	j.archive = dir
	return nil
}

// unpack returns a new directory with the files of an archive, as the node's user's. No entry or link leads out of it.
// skip may be nil.
func (j *Job) unpack(archive io.Reader, skip func(name string) bool) (dir string, err error) {
	if dir, err = j.newDir(); err != nil {
		return "", err
	}
	root, err := containerfs.OpenFolder(dir)
	if err != nil {
		return "", err
	}
	defer root.Close() //nolint:errcheck // a directory
	var left budget
	return dir, root.ExtractEach("/", archive, func(h *tar.Header) error {
		if skip != nil && skip(h.Name) {
			return fs.SkipDir
		}
		h.Uid, h.Gid, h.PAXRecords = os.Geteuid(), os.Getegid(), nil
		return left.take(h.Size)
	})
}

// localSource returns the files of one of the client's directories. If the client can give their fingerprint, they stay
// there until a step needs them.
func (j *Job) localSource(name string, attrs map[string]string, v *vertex) (s snapshot, err error) {
	var filter fsutil.FilterOpt
	for key, list := range map[string]*[]string{
		pb.AttrIncludePatterns: &filter.IncludePatterns, pb.AttrExcludePatterns: &filter.ExcludePatterns, pb.AttrFollowPaths: &filter.FollowPaths,
	} {
		if text := attrs[key]; text != "" {
			if err := json.Unmarshal([]byte(text), list); err != nil {
				return s, fmt.Errorf("%s: %w", key, err)
			}
		}
	}
	j.mu.Lock()
	s.dir = j.archive
	j.mu.Unlock()
	switch {
	case s.dir != "":
		return s, removeIgnored(j.ctx, s.dir, filter.ExcludePatterns)
	case j.client.Session == nil:
		return s, fmt.Errorf("the build has no %s", name)
	}
	caller, err := j.client.Session(j.ctx, attrs[pb.AttrLocalSessionID])
	if err != nil {
		return s, err
	}
	filter.ExcludePatterns = append(filter.ExcludePatterns, workDirs...)
	req := FingerprintRequest{Name: name, Include: filter.IncludePatterns, Exclude: filter.ExcludePatterns, Follow: filter.FollowPaths}
	if attrs[pb.AttrLocalDiffer] != pb.AttrLocalDifferNone { // that marks the files that the frontend reads itself
		s.fingerprint = askFingerprint(j.ctx, caller, req)
	}
	if s.fingerprint == "" {
		return j.transfer(caller, req, v)
	}
	s.fetch = sync.OnceValues(func() (snapshot, error) {
		v := j.newVertex("", "[internal] transfer "+name, nil).start()
		got, err := j.transfer(caller, req, v)
		if files, openErr := fsutil.NewFS(got.dir); err == nil && openErr == nil {
			got.fingerprint, _ = Fingerprint(j.ctx, files) // without one the next build transfers them again
		}
		return got, v.end(err)
	})
	return s, nil
}

// transfer copies files of the client into a new directory.
func (j *Job) transfer(caller session.Caller, req FingerprintRequest, v *vertex) (s snapshot, err error) {
	if s.dir, err = j.newDir(); err != nil {
		return s, err
	}
	size, err := j.receive(caller, filesync.FSSendRequestOpt{
		Name: req.Name, DestDir: s.dir, IncludePatterns: req.Include, ExcludePatterns: req.Exclude, FollowPaths: req.Follow,
	})
	v.status(size, "transferring %s:", req.Name)
	return s, err
}

// removeIgnored applies .dockerignore to a context that came as an archive. The frontend has read the Dockerfile by then.
func removeIgnored(ctx context.Context, dir string, patterns []string) (err error) {
	if len(patterns) == 0 {
		return nil
	}
	modes, err := makeWritable(dir)
	defer func() { err = errors.Join(err, modes.restore(dir)) }()
	if err != nil {
		return err
	}
	kept := map[string]bool{dir: true}
	err = fsutil.WalkDir(ctx, dir, &fsutil.FilterOpt{ExcludePatterns: patterns}, func(name string, _ fs.DirEntry, err error) error {
		kept[filepath.Join(dir, name)] = true
		return err
	})
	if err != nil {
		return err
	}
	return filepath.WalkDir(dir, func(at string, d fs.DirEntry, err error) error {
		if err != nil || kept[at] {
			return err
		}
		return removeEntry(at, d)
	})
}

// savedModes are the real modes of files and directories that this process writes to. Parents come first.
type savedModes []*fstypes.Stat

// makeWritable lets this process change all directories below root.
func makeWritable(root string) (list savedModes, err error) {
	err = filepath.WalkDir(root, func(at string, d fs.DirEntry, err error) error {
		if err != nil || !d.IsDir() {
			return err
		}
		info, err := d.Info()
		if err != nil || info.Mode()&0o700 == 0o700 {
			return err
		}
		list = append(list, &fstypes.Stat{Path: strings.TrimPrefix(at, root), Mode: uint32(info.Mode())})
		return os.Chmod(at, info.Mode()|0o700)
	})
	return list, err
}

// restore sets the modes of the files that still exist.
func (list savedModes) restore(root string) error {
	for _, st := range slices.Backward(list) {
		if err := os.Chmod(filepath.Join(root, st.Path), fs.FileMode(st.Mode)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// receive transfers files from a session of the client, and returns their size. It transfers all:
// their times would not tell whether they have changed.
func (j *Job) receive(caller session.Caller, opt filesync.FSSendRequestOpt) (size int64, err error) {
	ctx, cancel := context.WithCancelCause(j.ctx)
	defer cancel(nil)
	r := receiver{dir: opt.DestDir, cancel: cancel}
	opt.Filter, opt.Differ = r.adapt, fsutil.DiffNone
	if err := filesync.FSSync(ctx, caller, opt); err != nil || ctx.Err() != nil {
		emptyFiles(opt.DestDir)
		return 0, errors.Join(context.Cause(ctx), err)
	}
	if err := removeOwn(opt.DestDir); err != nil {
		return 0, err
	}
	return r.finish()
}

// emptyFiles frees the disk space of a failed transfer. Removing its files would not: fsutil leaves some of them open.
func emptyFiles(dir string) {
	_ = filepath.WalkDir(dir, func(at string, d fs.DirEntry, err error) error { // else the garbage collector closes them
		if err == nil && d.Type().IsRegular() && os.Chmod(at, 0o600) == nil {
			_ = os.Truncate(at, 0)
		}
		return nil
	})
}

// A receiver adapts the files of a transfer to a process without privileges.
type receiver struct {
	dir    string
	cancel context.CancelCauseFunc

	mu    sync.Mutex
	left  budget
	last  string // fsutil asks twice for each file
	modes savedModes
	// nonEmpty are the files for which the client has announced content.
	nonEmpty []string
}

func (r *receiver) adapt(name string, st *fstypes.Stat) (keep bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	mode := fs.FileMode(st.Mode)
	if name != r.last {
		if err := r.left.take(st.Size); err != nil {
			r.cancel(err)
		}
		if mode.IsRegular() && st.Size > 0 {
			r.nonEmpty = append(r.nonEmpty, name)
		}
	}
	r.last = name
	st.Uid, st.Gid, st.Xattrs = uint32(os.Geteuid()), uint32(os.Getegid()), nil
	if mode.IsDir() && mode&0o700 != 0o700 {
		r.modes = append(r.modes, &fstypes.Stat{Path: name, Mode: st.Mode})
		st.Mode |= 0o700
	} else if mode&(fs.ModeSetuid|fs.ModeSetgid) != 0 && mode.IsRegular() { // writing a file clears these bits
		r.modes = append(r.modes, &fstypes.Stat{Path: name, Mode: st.Mode})
	}
	return mode&(fs.ModeDevice|fs.ModeSocket) == 0
}

func (r *receiver) finish() (size int64, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, name := range r.nonEmpty { // a client sends no content, and no error, for a file that it cannot open
		if info, err := os.Lstat(filepath.Join(r.dir, name)); err == nil && info.Size() == 0 {
			return 0, cerrdefs.ErrInvalidArgument.WithMessage(fmt.Sprintf(
				"cannot read %q in the build context: make it readable, or add it to .dockerignore", name))
		}
	}
	return r.left.bytes, r.modes.restore(r.dir)
}
