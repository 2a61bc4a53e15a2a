package main

import (
	"go/types"
	"slices"
	"strings"

	"golang.org/x/exp/apidiff"
)

// The names in a merged package begin with one of these letters, which decides
// whether apidiff takes them for exported. Messages leave them out.
const (
	publicMark  = "Ω"
	privateMark = "ω"
)

// api returns one package with the declarations of all packages, named "directory.Name".
//
// apidiff follows aliases only within a package: it would report every type that
// moved to another one. In the merged package such a move is a renaming.
func (v *version) api(exempt []string) (*types.Package, error) {
	if err := v.loadAll(); err != nil {
		return nil, err
	}
	merged := types.NewPackage(v.deps.module, "merged")
	for dir, pkg := range v.packages {
		public := isPublic(dir, pkg) && !slices.Contains(exempt, dir)
		for _, name := range pkg.Scope().Names() {
			object, mark := pkg.Scope().Lookup(name), privateMark
			if public && object.Exported() {
				mark = publicMark
			}
			merged.Scope().Insert(move(object, merged, mark+dir+"."+name))
		}
	}
	return merged, nil
}

// move returns object as a member of pkg, under another name.
func move(object types.Object, pkg *types.Package, name string) types.Object {
	switch o := object.(type) {
	case *types.TypeName:
		*o = *types.NewTypeName(o.Pos(), pkg, name, genericOf(o.Type())) // in place, because the type points to it
		return o
	case *types.Const:
		return types.NewConst(o.Pos(), pkg, name, o.Type(), o.Val())
	case *types.Func:
		return types.NewFunc(o.Pos(), pkg, name, o.Signature())
	default:
		return types.NewVar(o.Pos(), pkg, name, o.Type())
	}
}

// genericOf returns G for an alias A[P, Q] = G[P, Q], which apidiff would take for another type. It
// returns other types unchanged.
func genericOf(t types.Type) types.Type {
	alias, isAlias := t.(*types.Alias)
	named, isNamed := types.Unalias(t).(*types.Named)
	if !isAlias || !isNamed || alias.TypeParams().Len() == 0 {
		return t
	}
	same := func(p *types.TypeParam, arg types.Type) bool { return types.Identical(p, arg) }
	if slices.EqualFunc(slices.Collect(alias.TypeParams().TypeParams()), slices.Collect(named.TypeArgs().Types()), same) {
		return named.Origin()
	}
	return t
}

// incompatibleChanges compares two merged packages.
func incompatibleChanges(before, after *types.Package) []string {
	tidy := strings.NewReplacer(before.Path()+".", "", publicMark, "", privateMark, "")
	var messages []string
	for _, change := range apidiff.Changes(before, after).Changes {
		if !change.Compatible {
			messages = append(messages, tidy.Replace(change.Message))
		}
	}
	return messages
}

func countExported(pkg *types.Package) int {
	n := 0
	for _, name := range pkg.Scope().Names() {
		if strings.HasPrefix(name, publicMark) {
			n++
		}
	}
	return n
}
