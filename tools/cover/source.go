package main

import (
	"crypto/sha256"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
)

// A file is a source file of the product.
type file struct {
	path         string // below the working directory
	version      string // the path, with a hash of the text
	lines        []string
	positions    *token.FileSet
	syntax       *ast.File
	instrumented string // with the statements that match counter
	blocks       []block
}

// A block is a sequence of statements without a branch.
type block struct {
	line, statements int
	ran              bool
}

// The parts of the output of "go tool cover -var=coverVar".
var (
	counter        = regexp.MustCompile(`coverVar\.Count\[(\d+)\] = 1`)
	blockLine      = regexp.MustCompile(`(?m)^\t\t(\d+), \d+, 0x`)
	statementCount = regexp.MustCompile(`(?m)^\t\t(\d+), // `)
)

// testHelper matches the files of packages that only tests use.
var testHelper = regexp.MustCompile(`(^|/)(\w+test|testutil|lab)/`)

// load returns the files in and below dirs that this system builds, without generated ones and test helpers.
func load(dirs []string) (files []*file, err error) {
	args := []string{"list", "-find", "-f", "{{range .GoFiles}}.{{slice $.Dir (len $.Module.Dir)}}/{{.}} {{end}}"}
	for _, dir := range dirs {
		args = append(args, "./"+filepath.Join(dir, "..."))
	}
	paths, err := goOutput(args...)
	if err != nil {
		return nil, err
	}
	tool, err := goOutput("tool", "-n", "cover")
	if err != nil {
		return nil, err
	}
	for path := range strings.FieldsSeq(paths) {
		f, err := loadFile(tool, filepath.Clean(path))
		if err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}
		if len(f.blocks) > 0 && !ast.IsGenerated(f.syntax) && !testHelper.MatchString(f.path) {
			files = append(files, f)
		}
	}
	return files, nil
}

func loadFile(tool, path string) (*file, error) {
	source, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	f := &file{
		path: path, version: fmt.Sprintf("%s %x", path, sha256.Sum256(source)),
		lines: strings.Split(string(source), "\n"), positions: token.NewFileSet(),
	}
	if f.syntax, err = parser.ParseFile(f.positions, path, source, parser.ParseComments|parser.SkipObjectResolution); err != nil {
		return nil, err
	}
	out, err := exec.Command(tool, "-mode=set", "-var=coverVar", path).Output()
	if err != nil {
		return nil, err
	}
	code, table, _ := strings.Cut(string(out), "\nvar coverVar = ")
	_, f.instrumented, _ = strings.Cut(code, "\n") // without the line directive
	counts := statementCount.FindAllStringSubmatch(table, -1)
	for i, line := range blockLine.FindAllStringSubmatch(table, -1) {
		f.blocks = append(f.blocks, block{line: number(line[1]), statements: number(counts[i][1])})
	}
	return f, nil
}

func number(digits string) int {
	n, _ := strconv.Atoi(digits)
	return n
}
