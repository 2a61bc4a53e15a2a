package main

import (
	"fmt"
	"go/ast"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"text/tabwriter"
)

// A tally counts statements, and the functions and further blocks that never ran.
type tally struct{ statements, ran, functions, blocks int }

// report lists the code that never ran, and ends with a row for each directory.
func report(out io.Writer, files []*file, dirs []string) error {
	sums := make([]tally, len(dirs))
	for _, f := range files {
		t := listUnused(out, f)
		for i, dir := range dirs {
			if rest, _ := filepath.Rel(dir, f.path); filepath.IsLocal(rest) {
				s := sums[i]
				sums[i] = tally{s.statements + t.statements, s.ran + t.ran, s.functions + t.functions, s.blocks + t.blocks}
			}
		}
	}
	table := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "\ndirectory\tstatements\tran\tfunctions never run\tother blocks never run")
	for i, t := range sums {
		fmt.Fprintf(table, "%s\t%d\t%.1f %%\t%d\t%d\n", dirs[i], t.statements, 100*float64(t.ran)/float64(t.statements), t.functions, t.blocks)
	}
	return table.Flush()
}

// listUnused prints the first line of each function that never ran, and of each such block in other functions.
func listUnused(out io.Writer, f *file) (t tally) {
	show := func(kind string, line int) {
		fmt.Fprintf(out, "%s:%d: %s: %s\n", f.path, line, kind, strings.TrimSpace(f.lines[line-1]))
	}
	for _, decl := range f.syntax.Decls {
		first, last := f.positions.Position(decl.Pos()).Line, f.positions.Position(decl.End()).Line
		var unused []int
		ranBefore := t.ran
		for _, b := range f.blocks {
			if b.line < first || b.line > last || b.statements == 0 {
				continue
			}
			t.statements += b.statements
			if b.ran {
				t.ran += b.statements
			} else {
				unused = append(unused, b.line)
			}
		}
		if _, isFunc := decl.(*ast.FuncDecl); isFunc && len(unused) > 0 && t.ran == ranBefore {
			t.functions++
			show("function", first)
			continue
		}
		t.blocks += len(unused)
		slices.Sort(unused)
		for _, line := range unused {
			show("block", line)
		}
	}
	return t
}
