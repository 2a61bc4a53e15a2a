package main

import (
	"go/ast"
	"go/types"
	"slices"
)

// findGuards reads from the layout of structs which mutex guards which field.
func (c *checker) findGuards() {
	c.guards, c.siblings = make(map[*types.Var]*types.Var), make(map[*types.Var]locks)
	assigned := c.assignedFields()
	for _, file := range c.Files {
		for n := range ast.Preorder(file) {
			if s, ok := n.(*ast.StructType); ok {
				c.readStruct(s, assigned)
			}
		}
	}
}

func (c *checker) readStruct(s *ast.StructType, assigned map[*types.Var]bool) {
	typ, ok := c.TypesInfo.TypeOf(s).(*types.Struct)
	if !ok {
		return
	}
	var guard *types.Var
	fields, mutexes, lastLine := slices.Collect(typ.Fields()), mutexesOf(typ, true), 0
	for _, decl := range s.Fields.List {
		first := decl.Pos()
		if decl.Doc != nil {
			first = decl.Doc.Pos()
		}
		if c.Fset.Position(first).Line > lastLine+1 {
			guard = nil
		}
		lastLine = c.Fset.Position(decl.End()).Line
		count := max(len(decl.Names), 1)
		for _, field := range fields[:count] {
			_, isChannel := field.Type().Underlying().(*types.Chan)
			switch {
			case isMutex(field.Type()):
				guard = field
			case synchronised(field.Type()), isChannel && !assigned[field]:
			case guard != nil:
				c.guards[field] = guard
			case len(mutexes) > 0:
				c.siblings[field] = mutexes
			}
		}
		fields = fields[count:]
	}
}

// assignedFields returns the fields that an assignment replaces.
func (c *checker) assignedFields() map[*types.Var]bool {
	assigned := make(map[*types.Var]bool)
	for _, file := range c.Files {
		for n := range ast.Preorder(file) {
			if a, ok := n.(*ast.AssignStmt); ok {
				for _, left := range a.Lhs {
					assigned[c.variable(left)] = true
				}
			}
		}
	}
	return assigned
}

// variable returns the field or variable that e names, or nil.
func (c *checker) variable(e ast.Expr) *types.Var {
	e = ast.Unparen(e)
	if sel, ok := e.(*ast.SelectorExpr); ok {
		e = sel.Sel
	}
	if id, ok := e.(*ast.Ident); ok {
		if v, ok := c.TypesInfo.ObjectOf(id).(*types.Var); ok {
			return v.Origin()
		}
	}
	return nil
}

// mutexesOf returns the mutexes of a struct, and optionally those of the structs that it embeds.
func mutexesOf(t types.Type, embedded bool) locks {
	var found locks
	if s, ok := t.Underlying().(*types.Struct); ok {
		for field := range s.Fields() {
			if isMutex(field.Type()) {
				found = found.union(locks{field.Origin(): write})
			} else if embedded && field.Embedded() {
				found = found.union(mutexesOf(pointee(field.Type()), false))
			}
		}
	}
	return found
}

func isPointer(t types.Type) bool { return t != nil && pointee(t) != t }

func pointee(t types.Type) types.Type {
	if p, ok := t.Underlying().(*types.Pointer); ok {
		return p.Elem()
	}
	return t
}

// qualifiedName returns the package's path and the name of a named type.
func qualifiedName(t types.Type) (pkg, name string) {
	if n, ok := types.Unalias(t).(*types.Named); ok && n.Obj().Pkg() != nil {
		return n.Obj().Pkg().Path(), n.Obj().Name()
	}
	return "", ""
}

func isMutex(t types.Type) bool {
	pkg, name := qualifiedName(pointee(t))
	if pkg != "sync" {
		return false
	}
	return name == "Mutex" || name == "RWMutex"
}

// synchronised reports whether values of t are safe for concurrent use by themselves.
func synchronised(t types.Type) bool {
	if a, ok := t.Underlying().(*types.Array); ok {
		return synchronised(a.Elem())
	}
	pkg, _ := qualifiedName(t)
	return pkg == "sync" || pkg == "sync/atomic" || len(mutexesOf(t, false)) > 0
}
