package main

import (
	"errors"
	"fmt"
	"go/types"
	"io"
	"io/fs"
	"slices"
	"strings"
)

// listHeading begins the section of the module's doc.go that lists the packages for other programs.
const listHeading = "// # Packages for other programs\n"

var errUnlisted = errors.New("a new package is public: move it below internal/, or list it in doc.go if it is meant for other programs")

// isPublic reports whether other modules can import a package.
func isPublic(dir string, pkg *types.Package) bool {
	return pkg.Name() != "" && pkg.Name() != "main" && !strings.Contains("/"+dir+"/", "/internal/")
}

// publicPackages returns the directories of the public packages, sorted. The version must be loaded.
func (v *version) publicPackages() (dirs []string) {
	for dir, pkg := range v.packages {
		if isPublic(dir, pkg) && dir != "." {
			dirs = append(dirs, dir)
		}
	}
	slices.Sort(dirs)
	return dirs
}

// offered returns a function that reports whether doc.go lists a package as meant for other programs.
func (v *version) offered() func(dir string) bool {
	doc, _ := fs.ReadFile(v.files, "doc.go") // without the file no package is listed
	_, list, _ := strings.Cut(string(doc), listHeading)
	list, _, _ = strings.Cut(list, "\n// # ")
	return func(dir string) bool { return strings.Contains(list, "["+v.deps.module+"/"+dir+"]") }
}

// checkListed prints the public packages that are neither released nor listed in doc.go.
func (v *version) checkListed(out io.Writer, released []string) (result error) {
	offered := v.offered()
	for _, dir := range v.publicPackages() {
		if !slices.Contains(released, dir) && !offered(dir) {
			fmt.Fprintln(out, "new public package:", dir)
			result = errUnlisted
		}
	}
	return result
}
