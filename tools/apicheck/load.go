package main

import (
	"fmt"
	"go/ast"
	"go/build"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"io/fs"
	"os"
	"path"
	"strings"
)

// dependencies has the compiled packages that the module imports today.
type dependencies struct {
	types.Importer
	module string // the module's path
}

func loadDependencies(dir string) (*dependencies, error) {
	module, err := output(dir, "go", "list", "-m")
	if err != nil {
		return nil, err
	}
	outside, err := output(dir, "go", "list", "-deps", "-f", "{{if not (and .Module .Module.Main)}}{{.ImportPath}}{{end}}", "./...")
	if err != nil {
		return nil, err
	}
	args := append([]string{"list", "-export", "-f", "{{.ImportPath}} {{.Export}}", "unsafe"}, strings.Fields(string(outside))...)
	compiled, err := output(dir, "go", args...)
	if err != nil {
		return nil, err
	}
	exportFiles := make(map[string]string)
	for line := range strings.Lines(string(compiled)) {
		pkg, file, _ := strings.Cut(strings.TrimSpace(line), " ")
		exportFiles[pkg] = file
	}
	open := func(pkg string) (io.ReadCloser, error) { return os.Open(exportFiles[pkg]) }
	return &dependencies{importer.ForCompiler(token.NewFileSet(), "gc", open), strings.TrimSpace(string(module))}, nil
}

// A version is the module's source at one time. It type-checks declarations, not
// the bodies of functions.
type version struct {
	files      fs.FS
	deps       *dependencies
	fset       *token.FileSet
	packages   map[string]*types.Package // by directory
	typeErrors []error
}

func newVersion(files fs.FS, deps *dependencies) *version {
	return &version{files: files, deps: deps, fset: token.NewFileSet(), packages: make(map[string]*types.Package)}
}

// loadAll loads the packages that ./... matches.
func (v *version) loadAll() error {
	return fs.WalkDir(v.files, ".", func(dir string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.IsDir() {
			return err
		}
		if dir != "." {
			_, notModule := fs.Stat(v.files, path.Join(dir, "go.mod"))
			if name := entry.Name(); notModule == nil || name == "testdata" || name[0] == '.' || name[0] == '_' {
				return fs.SkipDir
			}
		}
		_, err = v.load(dir)
		return err
	})
}

// Import implements [types.Importer].
func (v *version) Import(pkg string) (*types.Package, error) {
	if dir, ours := strings.CutPrefix(pkg+"/", v.deps.module+"/"); ours {
		return v.load(path.Clean(dir))
	}
	return v.deps.Import(pkg)
}

// load returns the package in dir, which is empty if dir has no Go files.
func (v *version) load(dir string) (*types.Package, error) {
	if pkg, ok := v.packages[dir]; ok {
		return pkg, nil
	}
	files, err := v.parse(dir)
	if err != nil {
		return nil, err
	}
	config := types.Config{
		Importer:         v,
		IgnoreFuncBodies: true,
		Error:            func(err error) { v.typeErrors = append(v.typeErrors, err) },
	}
	pkg, _ := config.Check(path.Join(v.deps.module, dir), v.fset, files, nil) // the error is in typeErrors
	v.packages[dir] = pkg
	return pkg, nil
}

// parse returns the files in dir that a build without cgo compiles.
func (v *version) parse(dir string) ([]*ast.File, error) {
	names, err := fs.Glob(v.files, path.Join(dir, "*.go"))
	if err != nil {
		return nil, err
	}
	constraints := build.Default
	constraints.CgoEnabled = false
	constraints.OpenFile = func(name string) (io.ReadCloser, error) { return v.files.Open(name) }
	var files []*ast.File
	for _, name := range names {
		match, err := constraints.MatchFile(dir, path.Base(name))
		if err != nil {
			return nil, err
		}
		if !match || strings.HasSuffix(name, "_test.go") {
			continue
		}
		source, err := fs.ReadFile(v.files, name)
		if err != nil {
			return nil, err
		}
		file, err := parser.ParseFile(v.fset, name, source, parser.SkipObjectResolution)
		if err != nil {
			return nil, fmt.Errorf("parse: %w", err)
		}
		files = append(files, file)
	}
	return files, nil
}
