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

	"github.com/ovnd/ovnd/internal/image/containerfs"
	"github.com/ovnd/ovnd/internal/image/layers"
	"github.com/ovnd/ovnd/internal/image/owners"
)

// A Layer asks for the changes of a RUN step, as a layer.
type Layer struct {
	Stack layers.Stack // of the step, which has ended
	// Targets are those of its mounts. The layer does not get the files that were created for them.
	Targets []string
}

func (c *child) layer(l *Layer, output io.Writer) error {
	index, err := l.Stack.Index()
	if err != nil {
		return err
	}
	created, err := c.stubs(l, index)
	if err != nil {
		return err
	}
	for _, stub := range created {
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
	return writeLayer(l.Stack, index, table, output)
}

// stubs returns the files and directories that the mounts of a step have created, the deepest first. For a copied
// stack, index tells which files existed before, which saves a second copy.
func (c *child) stubs(l *Layer, index layers.Index) (missing []string, err error) {
	root := l.Stack.Root()
	if !l.Stack.Copy {
		root, err = c.open(Tree{Layers: l.Stack.Layers})
	}
	if err != nil {
		return nil, err
	}
	for _, target := range l.Targets {
		at, err := resolve(root, target, true)
		for ; err == nil && at != root; at = filepath.Dir(at) {
			_, existed := index.Find(strings.TrimPrefix(at, root))
			if _, err := os.Lstat(at); existed || !l.Stack.Copy && !errors.Is(err, fs.ErrNotExist) {
				break
			}
			missing = append(missing, strings.TrimPrefix(at, root))
		}
	}
	slices.SortFunc(missing, func(a, b string) int { return cmp.Compare(len(b), len(a)) })
	return missing, nil
}

func writeLayer(stack layers.Stack, index layers.Index, table *owners.Table, output io.Writer) error {
	o := containerfs.Overlay{Upper: stack.Upper(), Layers: stack.Layers, Owners: table, Before: index}
	return o.WriteLayer(output)
}
