package worker

import (
	"cmp"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/containerfs"
	"github.com/ovnd/ovnd/internal/imagefs/layers"
	"github.com/ovnd/ovnd/internal/imagefs/owners"
)

// A Layer asks for the changes of a RUN step, as a layer.
type Layer struct {
	Stack layers.Stack // of the step, which has ended
	// Targets are those of its mounts. The layer does not get the files that were created for them.
	Targets []string
}

func (c *child) layer(l *Layer, output io.Writer) error {
	before, err := c.open(Tree{Layers: l.Stack.Layers})
	if err != nil {
		return err
	}
	for _, stub := range stubs(before, l.Targets) {
		// Find follows no link that the step has left. A directory stays if the step has written to it.
		if at, info := layers.Find([]string{l.Stack.Upper()}, stub); info != nil {
			_ = os.Remove(at)
		}
	}
	table := &owners.Table{Real: c.realIDs, Exact: true}
	if !c.realIDs {
		f, err := os.Open(filepath.Join(l.Stack.Dir, owners.InodesFile))
		if err != nil {
			return err
		}
		defer f.Close()
		if table.Inodes, err = owners.ReadInodes(f); err != nil {
			return err
		}
	}
	return writeLayer(l.Stack, table, output)
}

// stubs returns the files and directories that mounts at targets create below root, the deepest first.
func stubs(root string, targets []string) (missing []string) {
	for _, target := range targets {
		at, err := resolve(root, target, true)
		for ; err == nil && at != root; at = filepath.Dir(at) {
			if _, err := os.Lstat(at); !errors.Is(err, fs.ErrNotExist) {
				break
			}
			missing = append(missing, strings.TrimPrefix(at, root))
		}
	}
	slices.SortFunc(missing, func(a, b string) int { return cmp.Compare(len(b), len(a)) })
	return missing
}

func writeLayer(stack layers.Stack, table *owners.Table, output io.Writer) error {
	o := containerfs.Overlay{Upper: stack.Upper(), Layers: stack.Layers, Owners: table}
	return o.WriteLayer(output)
}
