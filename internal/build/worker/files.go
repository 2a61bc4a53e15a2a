package worker

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/moby/buildkit/solver/pb"
	"github.com/moby/go-archive/compression"
	"github.com/tonistiigi/fsutil"
	fscopy "github.com/tonistiigi/fsutil/copy"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/image/containerfs"
	"github.com/ovnd/ovnd/internal/image/layers"
	"github.com/ovnd/ovnd/internal/image/owners"
	"github.com/ovnd/ovnd/internal/image/tarfile"
)

// Files asks for the layer of a COPY, ADD or WORKDIR.
type Files struct {
	Base   []string // the layers that it changes
	Inputs []Tree   // of the operation
	Op     []byte   // a pb.FileOp, each of whose actions continues the previous one
}

// An editor applies actions to a stage. It changes no real owner: the table has the owners for the layer.
type editor struct {
	stack layers.Stack
	table *owners.Table
}

func (c *child) files(f *Files, output io.Writer) error {
	var op pb.FileOp
	if err := op.UnmarshalVT(f.Op); err != nil {
		return err
	}
	stack, err := c.mount(f.Base)
	if err != nil {
		return err
	}
	e := editor{stack, &owners.Table{Real: c.realIDs, Exact: true, Paths: make(map[string]owners.Owner)}}
	roots := make(map[int64]string)
	for _, action := range op.Actions {
		from := action.SecondaryInput
		switch a := action.Action.(type) {
		case *pb.FileAction_Mkdir:
			err = e.mkdir(a.Mkdir)
		case *pb.FileAction_Mkfile:
			err = e.mkfile(a.Mkfile)
		case *pb.FileAction_Copy:
			var source Tree // from scratch it has no input
			if from >= 0 {
				source = f.Inputs[from]
			}
			if roots[from] == "" {
				roots[from], err = c.open(source)
			}
			if err == nil {
				err = e.copy(a.Copy, roots[from], source.Dir != "")
			}
		default:
			err = fmt.Errorf("unsupported file action %T", a)
		}
		if err != nil {
			return err
		}
	}
	index, err := stack.Index()
	if err != nil {
		return err
	}
	return writeLayer(stack, index, e.table, output)
}

// owner returns the owner of --chown, or nil without that option. New directories get it too.
func (e *editor) owner(opt *pb.ChownOpt) (*owners.Owner, error) {
	if opt.GetUser() == nil {
		return nil, nil
	}
	text := func(u *pb.UserOpt) string {
		if byName := u.GetByName(); byName != nil {
			return byName.Name
		}
		return strconv.FormatUint(uint64(u.GetByID()), 10)
	}
	name := text(opt.User)
	if opt.Group != nil {
		name += ":" + text(opt.Group)
	} else if opt.User.GetByName() == nil {
		name += ":" + name
	}
	o, err := layers.LookupUser(e.stack.Layers, name)
	if err != nil {
		return nil, fmt.Errorf("owner %s: %w", name, err)
	}
	e.table.NewDirs = &o
	return &o, nil
}

// give records the owner of a file below the stage's root.
func (e *editor) give(at string, o owners.Owner) {
	e.table.Paths[path.Join("/", strings.TrimPrefix(at, e.stack.Root()))] = o
}

// timeOf returns the time of an action, or nil if it has none.
func timeOf(nanoseconds int64) *time.Time {
	if nanoseconds == -1 {
		return nil
	}
	return new(time.Unix(0, nanoseconds))
}

func (e *editor) mkdir(a *pb.FileActionMkDir) error {
	if _, err := e.owner(a.Owner); err != nil {
		return err
	}
	at, err := resolve(e.stack.Root(), a.Path, true)
	if err != nil {
		return err
	}
	_, err = fscopy.MkdirAll(at, fs.FileMode(a.Mode).Perm(), nil, timeOf(a.Timestamp))
	return err
}

func (e *editor) mkfile(a *pb.FileActionMkFile) error {
	owner, err := e.owner(a.Owner)
	if err != nil {
		return err
	}
	at, err := resolve(e.stack.Root(), a.Path, true)
	if err != nil {
		return err
	}
	if owner != nil {
		e.give(at, *owner)
	}
	return errors.Join(os.WriteFile(at, a.Data, fs.FileMode(a.Mode).Perm()), fscopy.Utimes(at, timeOf(a.Timestamp))) //nolint:forbidigo // temporary
}

// SelectorOf returns the files that a copy takes.
func SelectorOf(a *pb.FileActionCopy) Selector {
	return Selector{
		Path: a.Src, Wildcard: a.AllowWildcard, Follow: a.FollowSymlink,
		Include: a.IncludePatterns, Exclude: a.ExcludePatterns, Required: a.RequiredPaths,
	}
}

// copy copies from the directory root. If ofRoot is set, all its files count as root's.
func (e *editor) copy(a *pb.FileActionCopy, root string, ofRoot bool) error {
	chown, err := e.owner(a.Owner)
	if err != nil {
		return err
	}
	matches, err := SelectorOf(a).matches(root)
	if err != nil {
		return err
	}
	if len(matches) == 0 && !a.AllowEmptyWildcard {
		return notFound(a.Src)
	}
	owner := chown
	if owner == nil && ofRoot {
		owner = &owners.Root
	}
	for _, name := range matches {
		unpacked := false
		if a.AttemptUnpackDockerCompatibility {
			unpacked, err = e.unpack(root, name, a.Dest, chown)
		}
		if err == nil && !unpacked {
			err = e.copyPath(a, root, name, owner)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// destination cleans the destination of a copy. It keeps a final slash, which says that it is a directory.
func destination(name string) string {
	clean := path.Join("/", name)
	if clean != "/" && (strings.HasSuffix(name, "/") || strings.HasSuffix(name, "/.")) {
		return clean + "/"
	}
	return clean
}

// copyPath copies one file or directory. If owner is nil, the files keep their owners.
func (e *editor) copyPath(a *pb.FileActionCopy, root, name string, owner *owners.Owner) error {
	from, fromErr := resolve(root, name, true)
	to, toErr := resolve(e.stack.Root(), a.Dest, true)
	if err := errors.Join(fromErr, toErr); err != nil {
		return err
	}
	ofSource, _ := owners.Get(from)
	info := fscopy.CopyInfo{
		IncludePatterns: a.IncludePatterns, ExcludePatterns: a.ExcludePatterns, Utime: timeOf(a.Timestamp), ModeStr: a.ModeStr,
		CopyDirContents: a.DirCopyContents, FollowLinks: a.FollowSymlink, AlwaysReplaceExistingDestPaths: a.AlwaysReplaceExistingDestPaths,
		XAttrErrorHandler: func(_, _, attribute string, err error) error {
			if attribute == owners.Attribute {
				return err
			}
			return nil
		},
		ChangeFunc: func(_ fsutil.ChangeKind, name string, info fs.FileInfo, _ error) error {
			at := filepath.Join(e.stack.Root(), name)
			switch {
			case owner != nil:
				e.give(at, *owner)
			case info.IsDir(): // it gets the source's attributes next, which may have no owner
				_ = unix.Lremovexattr(at, owners.Attribute)
			case !info.Mode().IsRegular() && !e.table.Real && filepath.Dir(at) == to: // a link has the owner of its old directory
				e.give(at, ofSource)
			}
			return nil
		},
	}
	if a.ModeStr == "" && a.Mode != -1 {
		info.Mode = new(int(a.Mode))
	}
	return fscopy.Copy(context.Background(), root, name, e.stack.Root(), destination(a.Dest), fscopy.WithCopyInfo(info))
}

// unpack unpacks a file into the directory dest if it is a tar archive. The files keep its owners unless owner is set.
func (e *editor) unpack(root, name, dest string, owner *owners.Owner) (unpacked bool, err error) {
	at, err := resolve(root, name, true)
	if err != nil {
		return false, err
	}
	if is, err := isArchive(at); !is {
		return false, err
	}
	if dest, err = resolve(e.stack.Root(), dest, true); err != nil {
		return false, err
	}
	if err := os.MkdirAll(dest, 0o755); err != nil {
		return false, err
	}
	f, err := os.Open(at)
	if err != nil {
		return false, err
	}
	defer f.Close()
	into, err := containerfs.OpenFolder(dest) // no entry leads out of it
	if err != nil {
		return false, err
	}
	defer into.Close() //nolint:errcheck // a directory
	return true, into.ExtractEach("/", f, func(h *tar.Header) error {
		o := tarfile.Owner(h)
		if owner != nil {
			o = *owner
		}
		h.Uid, h.Gid = 0, 0
		at, err := resolve(dest, h.Name, false)
		if err == nil && at != dest {
			e.give(at, o)
		}
		return err
	})
}

// isArchive reports whether a file is a tar archive, compressed or not.
func isArchive(at string) (bool, error) {
	if info, err := os.Lstat(at); err != nil || !info.Mode().IsRegular() {
		return false, nil // the copy reports an error
	}
	f, err := os.Open(at)
	if err != nil {
		return false, err
	}
	defer f.Close()
	plain, err := compression.DecompressStream(f)
	if _, lacksProgram := errors.AsType[*exec.Error](err); lacksProgram {
		return false, fmt.Errorf("unpack %s: %w: install that program on the node", filepath.Base(at), err)
	}
	if err != nil {
		return false, nil
	}
	defer plain.Close() //nolint:errcheck // only read
	_, err = tar.NewReader(plain).Next()
	return err == nil, nil
}
