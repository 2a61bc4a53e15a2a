package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// Linking takes most of the time, so the faults of one test package share a binary ("mutant schemata"). A function
// with a fault begins with a faulty copy of its body, which runs only if faultEnv names that fault.
const (
	faultEnv   = "OVND_MUTANT"
	switchFile = "planted_fault.go"
	switchText = "package %s\n\nimport \"os\"\n\nvar plantedFault = os.Getenv(%q)\n"
)

// overlayFile lies beside the test binary that was built with it.
const overlayFile = "overlay.json"

// An edit plants a fault: it replaces the bytes of a file from start to end.
type edit struct {
	file, pkgName, source string
	start, end            int
	text                  string
	switched              bool // faultEnv turns the fault on. Otherwise it needs a binary of its own
}

func readSource(file string) (string, error) {
	data, err := os.ReadFile(file)
	return string(data), err
}

// editOf finds a mutant's place in its file.
func editOf(m mutant) (edit, error) {
	source, err := readSource(m.file)
	if err != nil {
		return edit{}, err
	}
	old, start := strings.Join(m.old, "\n"), m.offset
	if start == 0 {
		if n := strings.Count(source, old); n != 1 {
			return edit{}, fmt.Errorf("it no longer applies: %s has its text %d times", m.file, n)
		}
		start = strings.Index(source, old)
	}
	syntax, err := parser.ParseFile(token.NewFileSet(), m.file, source, parser.SkipObjectResolution)
	if err != nil {
		return edit{}, err
	}
	e := edit{file: m.file, pkgName: syntax.Name.Name, source: source, start: start, end: start + len(old), text: strings.Join(m.new, "\n")}
	offset := func(p token.Pos) int { return int(p - syntax.FileStart) }
	for _, decl := range syntax.Decls {
		f, ok := decl.(*ast.FuncDecl)
		if ok && f.Body != nil && offset(f.Body.Lbrace) < e.start && e.end <= offset(f.Body.Rbrace) {
			return e.behindSwitch(m.place, offset(f.Type.Params.End()), offset(f.Body.Lbrace), offset(f.Body.End())), nil
		}
	}
	return e, nil
}

// behindSwitch turns an edit within a function into the insertion of a faulty copy. The function's results begin at
// the offset results, and its body lies from body to end.
func (e edit) behindSwitch(name string, results, body, end int) edit {
	call := "func()" + e.source[results:e.start] + e.text + e.source[e.end:end] + "()"
	statement := "return " + call
	if strings.TrimSpace(e.source[results:body]) == "" {
		statement = call + "; return"
	}
	e.start, e.end, e.switched = body+1, body+1, true
	e.text = fmt.Sprintf("if plantedFault == %q { %s };", name, statement)
	return e
}

// editedFiles returns the text of each file that the edits change or add.
func editedFiles(edits []edit) map[string]string {
	files := make(map[string]string)
	for _, e := range slices.SortedStableFunc(slices.Values(edits), func(a, b edit) int { return b.start - a.start }) {
		text, ok := files[e.file]
		if !ok {
			text = e.source
		}
		files[e.file] = text[:e.start] + e.text + text[e.end:]
		if e.switched {
			files[filepath.Join(filepath.Dir(e.file), switchFile)] = fmt.Sprintf(switchText, e.pkgName, faultEnv)
		}
	}
	return files
}

// writeOverlay writes the edited files to dir, and returns the path of their overlay for the Go command.
func writeOverlay(dir string, edits []edit) (overlay string, err error) {
	files, replace := editedFiles(edits), make(map[string]string)
	for i, file := range slices.Sorted(maps.Keys(files)) {
		original, err := filepath.Abs(file) // tests run in other directories
		if err != nil {
			return "", err
		}
		replace[original] = filepath.Join(dir, fmt.Sprint(i, "-", filepath.Base(file)))
		if err := os.WriteFile(replace[original], []byte(files[file]), 0o600); err != nil {
			return "", err
		}
	}
	overlay = filepath.Join(dir, overlayFile)
	config, err := json.Marshal(map[string]any{"Replace": replace})
	return overlay, errors.Join(err, os.WriteFile(overlay, config, 0o600))
}
