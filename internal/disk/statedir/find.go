package statedir

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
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
		if exists(pathsIn(dir, dir).APISocket) {
			kinds = append(kinds, Run)
		}
	}
	if exists(LockFile.In(dir)) && isUsed(dir) {
		kinds = append(kinds, Root)
	}
	for _, kind := range kinds {
		more, _ := kind.Split(dir)
		own = append(own, more...)
	}
	if len(own) == 0 {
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
	return hasMarks(dir) || IsNode(dir) && (exists(Log.In(dir)) || beginsWith(Options.In(dir), otherFiles[Options]))
}

func exists(file string) bool {
	_, err := os.Lstat(file)
	return err == nil
}
