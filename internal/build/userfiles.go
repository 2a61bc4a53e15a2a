package build

import (
	"context"
	"errors"
	"io/fs"
	"path/filepath"
	"strings"

	"github.com/moby/patternmatcher"
	"github.com/tonistiigi/fsutil"

	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/image"
)

// A CI job may have state directories and caches in its workspace, and `COPY .` would put keys and unpacked images into
// the user's image. ovnd's client does not send them. Other clients do, so the node removes them from each context.

// workDirs are the patterns of the directories that the node must not even receive. It writes the context into them, so
// a client would send each file again without end. And a client fails on the unpacked files that it cannot read.
var workDirs = []string{
	"**/" + statedir.UnpackedPrefix + "[0-9]*",
	"**/" + string(statedir.Builds) + "/" + statedir.BuildPrefix + strings.Repeat("[0-9]", 5) + "*",
}

// workFiles returns a function that reports whether an entry of an archive is in one of workDirs.
func workFiles() func(name string) bool {
	matcher, _ := patternmatcher.New(workDirs) // the patterns are valid
	return func(name string) bool {
		matches, _ := matcher.MatchesOrParentMatches(filepath.Clean(name))
		return matches
	}
}

// skipOwn returns a function for one walk of root. It reports whether [statedir.Find] has named an entry. root itself is
// never skipped: a user who names such a directory as a context wants its files.
func skipOwn(root string) func(path string, e fs.DirEntry) bool {
	own := make(map[string]bool)
	search := func(dir string) {
		for _, path := range statedir.Find(dir) {
			own[path] = path != root
		}
	}
	search(root)
	return func(path string, e fs.DirEntry) bool {
		if e != nil && e.IsDir() && !own[path] {
			search(path)
		}
		return own[path]
	}
}

// UserFiles returns the files of the directory root without those that ovnd has stored there.
func UserFiles(files fsutil.FS, root string) fsutil.FS { return userFiles{files, filepath.Clean(root)} }

type userFiles struct {
	fsutil.FS
	root string
}

// Walk implements [fsutil.FS].
func (u userFiles) Walk(ctx context.Context, target string, visit fs.WalkDirFunc) error {
	skip := skipOwn(u.root)
	return u.FS.Walk(ctx, target, func(name string, e fs.DirEntry, err error) error {
		if skip(filepath.Join(u.root, name), e) {
			return skipEntry(e)
		}
		return visit(name, e, err)
	})
}

// removeOwn removes the files that ovnd has stored from the node's copy of a context.
func removeOwn(root string) error {
	modes, err := makeWritable(root)
	if err == nil {
		skip := skipOwn(root)
		err = filepath.WalkDir(root, func(path string, e fs.DirEntry, err error) error {
			if err != nil || !skip(path, e) {
				return err
			}
			return removeEntry(path, e)
		})
	}
	return errors.Join(err, modes.restore(root))
}

// removeEntry removes an entry during a walk, and returns the result for the walk.
func removeEntry(path string, e fs.DirEntry) error {
	if err := image.RemoveTree(path); err != nil {
		return err
	}
	return skipEntry(e)
}

func skipEntry(e fs.DirEntry) error {
	if e != nil && e.IsDir() {
		return fs.SkipDir
	}
	return nil
}
