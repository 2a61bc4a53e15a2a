package main

import (
	"fmt"
	"go/ast"
	"go/build"
	"go/parser"
	"go/token"
	"io/fs"
	"math/rand/v2"
	"path/filepath"
	"regexp"
	"strings"
)

// draw chooses count faults at random from the packages in and below dirs. A fault negates the condition of an if, or
// drops a call or an assignment. Calls that only log are left out. All faults are equally likely.
//
// The tests of the fault's own package run first. If they pass, "go test" runs again with the arguments in then.
func draw(dirs []string, count int, seed uint64, then string) (drawn []mutant, err error) {
	for _, root := range dirs {
		err := filepath.WalkDir(root, func(dir string, entry fs.DirEntry, err error) error {
			if err != nil || !entry.IsDir() {
				return err
			}
			if entry.Name() == "testdata" || strings.HasSuffix(entry.Name(), "test") {
				return fs.SkipDir
			}
			pkg, _ := build.ImportDir(dir, 0) // a directory without Go files has no candidates
			for _, name := range pkg.GoFiles {
				found, err := candidates(filepath.Join(dir, name), then)
				if err != nil {
					return err
				}
				drawn = append(drawn, found...)
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	rand.New(rand.NewPCG(seed, 0)).Shuffle(len(drawn), func(i, j int) { drawn[i], drawn[j] = drawn[j], drawn[i] })
	return drawn[:min(count, len(drawn))], nil
}

// unobserved matches the statements that no test needs to notice. A function may need its panic to compile.
var unobserved = regexp.MustCompile(`^(panic\(|[\w.]*[lL]og\.(Debug|Info|Warn|Error)\(|[\w.]*Log\.Do\()`)

// candidates returns all faults that the rules allow in the functions of a file.
func candidates(file, then string) (all []mutant, err error) {
	source, err := readSource(file)
	if err != nil {
		return nil, err
	}
	files := token.NewFileSet()
	syntax, err := parser.ParseFile(files, file, source, parser.ParseComments|parser.SkipObjectResolution)
	if err != nil || ast.IsGenerated(syntax) {
		return nil, err
	}
	add := func(node ast.Node, verb, format string) {
		start := files.Position(node.Pos())
		text := source[start.Offset:files.Position(node.End()).Offset]
		if first, _, _ := strings.Cut(text, "\n"); !unobserved.MatchString(text) {
			all = append(all, mutant{
				place: start.String(), fault: verb + " " + first, file: file, test: "./" + filepath.Dir(file), then: then,
				old: []string{text}, new: []string{fmt.Sprintf(format, text)}, offset: start.Offset,
			})
		}
	}
	for _, decl := range syntax.Decls {
		if f, ok := decl.(*ast.FuncDecl); ok && f.Body != nil {
			ast.Inspect(f.Body, func(node ast.Node) bool {
				if branch, ok := node.(*ast.IfStmt); ok {
					add(branch.Cond, "negate", "!(%s)")
				}
				for _, statement := range droppable(node) {
					add(statement, "drop", "if false { %s }") // so that its variables stay in use
				}
				return true
			})
		}
	}
	return all, nil
}

// droppable returns the statements of a block that declare nothing.
func droppable(node ast.Node) (list []ast.Stmt) {
	var block []ast.Stmt
	switch node := node.(type) {
	case *ast.BlockStmt:
		block = node.List
	case *ast.CaseClause:
		block = node.Body
	case *ast.CommClause:
		block = node.Body
	}
	for _, statement := range block {
		switch s := statement.(type) {
		case *ast.ExprStmt, *ast.IncDecStmt, *ast.DeferStmt, *ast.GoStmt:
			list = append(list, s)
		case *ast.AssignStmt:
			if s.Tok != token.DEFINE {
				list = append(list, s)
			}
		}
	}
	return list
}
