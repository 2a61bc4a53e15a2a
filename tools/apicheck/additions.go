package main

import (
	"errors"
	"fmt"
	"go/token"
	"go/types"
	"io"
	"slices"
	"strings"
)

var errFrozen = errors.New("a new exported name would have to stay for good: unexport it, move it below internal/, " +
	"or add its line to the file of -accept, with the reason above")

// checkAdditions prints the exported names that a release lacks, in the public packages that doc.go does
// not offer to other programs.
func (v *version) checkAdditions(out io.Writer, release *version, exempt, accepted []string) (result error) {
	offered := v.offered()
	for _, dir := range v.publicPackages() {
		if release.packages[dir] == nil || offered(dir) || slices.Contains(exempt, dir) {
			continue // checkListed reports new packages
		}
		released := exportedNames(release.packages[dir])
		for _, name := range exportedNames(v.packages[dir]) {
			owner, _, isMember := strings.Cut(name, ".")
			ofNewType := isMember && !slices.Contains(released, owner)
			line := "new name: " + dir + "." + name
			if !ofNewType && !slices.Contains(released, name) && !slices.Contains(accepted, line) {
				fmt.Fprintln(out, line)
				result = errFrozen
			}
		}
	}
	return result
}

// exportedNames returns a package's exported names, and the fields and methods of its types as "Type.Name".
func exportedNames(pkg *types.Package) (names []string) {
	for _, name := range pkg.Scope().Names() {
		if !token.IsExported(name) {
			continue
		}
		names = append(names, name)
		if t, ok := pkg.Scope().Lookup(name).(*types.TypeName); ok {
			for _, member := range members(t.Type()) {
				names = append(names, name+"."+member)
			}
		}
	}
	return names
}

// members returns the exported fields and methods of a type.
func members(t types.Type) (names []string) {
	if s, ok := t.Underlying().(*types.Struct); ok {
		for field := range s.Fields() {
			names = append(names, field.Name())
		}
	}
	if !types.IsInterface(t) {
		t = types.NewPointer(t)
	}
	for method := range types.NewMethodSet(t).Methods() {
		names = append(names, method.Obj().Name())
	}
	return slices.DeleteFunc(names, func(name string) bool { return !token.IsExported(name) })
}
