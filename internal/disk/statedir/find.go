package statedir

import (
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/internal/disk/inode"
)

// Find returns the entries of any directory that ovnd has stored there, or only dir if they all are ovnd's. It knows
// the directories of all nodes and versions, also as copies: a state directory by its marks, and the others by their
// names. It does not search, so a caller that walks a tree calls it for each directory.
func Find(dir string) (own []string) {
	var kinds []Entry
	if strings.Contains(filepath.Base(dir), "ovnd") { // it spares most directories the patterns
		kind, ok := anywhere.kindOf(dir, true)
		if ok && kind == "" {
			return []string{dir}
		} else if ok {
			kinds = append(kinds, kind)
		}
		if inode.Exists(pathsIn(dir, dir).APISocket) {
			kinds = append(kinds, Run)
		}
	}
	if inode.Exists(LockFile.In(dir)) && isUsed(dir) {
		kinds = append(kinds, Root)
	}
	for _, kind := range kinds {
		more, _ := kind.Split(dir)
		own = append(own, more...)
	}
	if !slices.ContainsFunc(own, hasContent) { // empty files and directories have any form
		return nil
	}
	entries, _ := os.ReadDir(dir) // Split has just read it
	if slices.ContainsFunc(entries, func(e os.DirEntry) bool { return !slices.Contains(own, filepath.Join(dir, e.Name())) }) {
		return own
	}
	return []string{dir}
}

// isUsed is [IsNode] without the directories that have only a lock file, which any project may have.
func isUsed(dir string) bool {
	isMark := func(e Entry) bool { return hasContent(e.In(dir)) && beginsWith(e.In(dir), marks[e]) }
	return hasMarks(dir) && slices.ContainsFunc(slices.Collect(maps.Keys(marks)), isMark) || IsNode(dir) && (inode.Exists(Log.In(dir)) || beginsWith(Options.In(dir), otherFiles[Options]))
}

// hasContent reports whether a tree has anything but directories and empty files.
func hasContent(root string) (found bool) {
	_ = filepath.Walk(root, func(_ string, info fs.FileInfo, err error) error { // it returns no error
		if found = err != nil || !info.IsDir() && (info.Size() > 0 || !info.Mode().IsRegular()); found {
			return fs.SkipAll
		}
		return nil
	})
	return found
}
