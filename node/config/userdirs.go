package config

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/internal/disk/jsonfile"
	"github.com/ovnd/ovnd/internal/disk/statedir"
)

// maxUserNodes bounds how many nodes of one user hide their directories from tasks.
const maxUserNodes = 128

// A userDirs is a directory with one file for each node of this user. It names the
// directories of the node: they hold keys and sockets, which no task may use, whichever
// node runs it.
type userDirs struct{ dir string }

func openUserDirs() userDirs { return userDirs{statedir.NodesDir()} }

// add registers the directories of a node.
func (u userDirs) add(p Paths, images string) error {
	if err := os.MkdirAll(u.dir, 0o700); err != nil {
		return err
	}
	return jsonfile.SaveCache(u.file(p), statedir.NodeDirs{StateDir: p.StateDir, RuntimeDir: p.RuntimeDir, Images: images})
}

// list returns the directories of all nodes. It forgets nodes whose state directory was
// deleted or is used for something else now.
func (u userDirs) list() (list []statedir.NodeDirs) {
	for file, f := range statedir.ReadNodes(u.dir) {
		if _, err := os.Lstat(statedir.LockFile.In(f.StateDir)); errors.Is(err, os.ErrNotExist) {
			_ = os.Remove(file) // the next call tries again
			continue
		}
		list = append(list, f)
		if len(list) == maxUserNodes {
			break
		}
	}
	return list
}

// imageDirID returns the part of a node's ID that its directory below Config.ImageDir was last named after, or "". With
// it a node that has lost its ID keeps its images.
func (u userDirs) imageDirID(p Paths) string {
	dir := u.lastImageDir(p)
	if dir == "" {
		return ""
	}
	id, _, _ := strings.Cut(strings.TrimPrefix(filepath.Base(dir), imageDirPrefix), "-")
	return id
}

// lastImageDir returns the directory below Config.ImageDir that a node had in its last run, or "".
func (u userDirs) lastImageDir(p Paths) string {
	var last statedir.NodeDirs
	if jsonfile.Load(u.file(p), &last) != nil {
		return ""
	}
	return last.Images
}

func (u userDirs) file(p Paths) string {
	sum := sha256.Sum256([]byte(p.StateDir))
	return filepath.Join(u.dir, hex.EncodeToString(sum[:16])+jsonfile.Suffix)
}

// private returns the directories that tasks must not see, inner ones first: those of
// the node itself, of the user's other nodes, and the list of them.
func (u userDirs) private(own Paths) []string {
	nodes := u.list()
	all := append(make([]string, 0, 3*len(nodes)+3), own.RuntimeDir, own.StateDir)
	for _, f := range nodes {
		all = append(all, f.RuntimeDir, f.StateDir)
		if filepath.IsAbs(f.Images) {
			all = append(all, f.Images)
		}
	}
	all = append(all, u.dir)
	slices.SortFunc(all, func(a, b string) int {
		return cmp.Or(strings.Count(b, "/")-strings.Count(a, "/"), strings.Compare(a, b))
	})
	return slices.DeleteFunc(slices.Compact(all), func(dir string) bool {
		info, err := os.Stat(dir)
		return err != nil || !info.IsDir()
	})
}

// Protect hides the node's directories from the tasks of all nodes of this
// user: from later ones by the list, from those that run already by a mount.
func (f *Folders) Protect() {
	hidden, images := []string{f.RuntimeDir, f.StateDir}, ""
	if f.cfg.ImageDir != "" {
		images = f.ImageDir
		hidden = append(hidden, images)
	}
	if err := f.user.add(f.Paths, images); err != nil {
		f.cfg.Log.Info("if this user runs other nodes, their tasks can read this node's keys", "error", fmt.Errorf("directory %s: %w", f.user.dir, err))
	}
	for _, task := range tasksWithout(f.user.dir) {
		if err := task.hide(hidden...); err != nil {
			f.cfg.Log.Warn("a task of another node may read this node's keys: restart its service", "pid", task.pid, "error", err)
		}
	}
}
