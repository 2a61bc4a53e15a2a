// Command lockcheck checks three conventions for shared memory:
//
//   - A mutex guards the fields that stand below it, up to the next empty line. They are
//     used only with it, and changed only with its write lock. A field that is always
//     used with its struct's mutex stands there too.
//   - A function whose caller has to hold a lock ends in "Locked". It is called only with
//     the locks that it needs, or by another such function.
//   - A function does not assign a variable that a goroutine started by it has captured.
//
// Exempt are fields that synchronise themselves (types of sync and sync/atomic, structs
// with a mutex, channels that are never replaced), and values that the function has just
// created. A comment "//lockcheck:ignore reason" exempts its line.
//
// lockcheck tells mutexes apart by their field, not by their instance: with a.mu it
// accepts b.x. It is no replacement for the race detector.
//
// gVisor's checklocks is more exact, but needs an annotation at each field and function,
// checks nothing without one, and analyses all dependencies.
package main

import (
	"fmt"
	"go/ast"
	"go/token"
	"go/types"
	"maps"
	"slices"
	"strings"

	"golang.org/x/tools/go/analysis"
	"golang.org/x/tools/go/analysis/singlechecker"
)

var analyzer = &analysis.Analyzer{
	Name: "lockcheck",
	Doc:  "check that fields below a mutex, and functions that end in Locked, are used with the lock",
	Run:  run,
}

func main() { singlechecker.Main(analyzer) }

// maxRounds limits the length of call chains through which summaries are passed on.
const maxRounds = 20

// A checker holds what is known about one package.
type checker struct {
	*analysis.Pass
	guards    map[*types.Var]*types.Var // the mutex of each guarded field
	siblings  map[*types.Var]locks      // for other fields, the mutexes of their struct
	summaries map[*types.Func]*summary

	// Results of the current round.
	findings map[token.Pos]string
	uses     map[*types.Var]*usage // of the fields in siblings
}

// A usage describes all uses of a field.
type usage struct {
	always  locks // held at each of them
	written bool
}

func run(pass *analysis.Pass) (any, error) {
	c := &checker{Pass: pass, summaries: make(map[*types.Func]*summary)}
	c.findGuards()
	// A function's summary depends on those of its callees: repeat until none changes.
	for range maxRounds {
		if changed := c.round(); !changed {
			break
		}
	}
	for field, use := range c.uses {
		if use.written && len(use.always) > 0 {
			c.findings[field.Pos()] = fmt.Sprintf("%s is always used with %s: declare it below that mutex, in the same struct", field.Name(), use.always)
		}
	}
	c.report()
	return nil, nil
}

// round checks all functions, and reports whether a summary has changed.
func (c *checker) round() (changed bool) {
	c.findings, c.uses = make(map[token.Pos]string), make(map[*types.Var]*usage)
	for _, file := range c.Files {
		for _, decl := range file.Decls {
			if d, ok := decl.(*ast.FuncDecl); ok && d.Body != nil {
				fn := c.TypesInfo.Defs[d.Name].(*types.Func)
				s := c.checkFunction(fn, d.Body)
				changed = changed || !s.equal(c.summaries[fn])
				c.summaries[fn] = s
				c.checkCaptures(d.Body)
			}
		}
	}
	return changed
}

func (c *checker) report() {
	type line struct {
		file   string
		number int
	}
	lineOf := func(pos token.Pos) line { p := c.Fset.Position(pos); return line{p.Filename, p.Line} }
	ignored := make(map[line]bool)
	for _, file := range c.Files {
		for _, group := range file.Comments {
			for _, comment := range group.List {
				if strings.Contains(comment.Text, "//lockcheck:ignore ") {
					ignored[lineOf(comment.Pos())] = true
				}
			}
		}
	}
	for _, pos := range slices.Sorted(maps.Keys(c.findings)) {
		if l := lineOf(pos); !ignored[l] {
			c.Reportf(pos, "%s", c.findings[pos])
			ignored[l] = true // one finding for each line
		}
	}
}
