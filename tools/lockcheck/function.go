package main

import (
	"fmt"
	"go/ast"
	"go/token"
	"go/types"
	"slices"
	"strings"
)

// A function is the check of one declared function, with its function literals.
type function struct {
	*checker
	summary
	fn       *types.Func
	fresh    map[*types.Var]bool         // variables with a value that was created here
	closures map[*types.Var]*ast.FuncLit // variables with a literal, which is checked where they are used
	written  map[ast.Expr]bool
	entered  map[*ast.FuncLit]bool // to end recursion
}

// A context describes the circumstances in which code runs.
type context struct {
	held locks
	// inLocked means that the caller of a function that ends in Locked provides what is missing.
	inLocked bool
}

func needsLock(fn *types.Func) bool { return strings.HasSuffix(fn.Name(), "Locked") }

func (c *checker) checkFunction(fn *types.Func, body *ast.BlockStmt) *summary {
	f := &function{
		checker: c, fn: fn, summary: summary{calls: make(map[int]locks)},
		fresh: make(map[*types.Var]bool), closures: make(map[*types.Var]*ast.FuncLit),
		written: make(map[ast.Expr]bool), entered: make(map[*ast.FuncLit]bool),
	}
	for n := range ast.Preorder(body) {
		f.noteDefinitions(n)
		f.noteWrites(n)
	}
	var entry locks
	if s := c.summaries[fn]; s != nil {
		entry, f.needs = s.needs, s.needs
	}
	f.acquires = f.body(body, context{entry, needsLock(fn)})
	if needsLock(fn) {
		f.acquires = nil // it may release the caller's lock and take it again
	}
	return &f.summary
}

func (f *function) noteDefinitions(n ast.Node) {
	switch n := n.(type) {
	case *ast.ValueSpec:
		for _, name := range n.Names {
			if v := f.variable(name); v != nil && len(n.Values) == 0 && !isPointer(v.Type()) {
				f.fresh[v] = true
			}
		}
	case *ast.AssignStmt:
		for i, right := range n.Rhs {
			if v := f.variable(n.Lhs[i]); v == nil || v.IsField() {
				continue
			} else if literal, ok := right.(*ast.FuncLit); ok {
				f.closures[v] = literal
			} else if f.creates(right) {
				f.fresh[v] = true
			}
		}
	}
}

// creates reports whether e is a composite literal or the call of a constructor.
func (f *function) creates(e ast.Expr) bool {
	switch e := ast.Unparen(e).(type) {
	case *ast.CompositeLit:
		return true
	case *ast.UnaryExpr:
		return e.Op == token.AND && f.creates(e.X)
	case *ast.CallExpr:
		fn := f.callee(e)
		if f.isBuiltin(e, "new") {
			return true
		}
		return fn != nil && strings.HasPrefix(strings.ToLower(fn.Name()), "new")
	}
	return false
}

func (f *function) noteWrites(n ast.Node) {
	var targets []ast.Expr
	switch n := n.(type) {
	case *ast.AssignStmt:
		targets = n.Lhs
	case *ast.IncDecStmt:
		targets = []ast.Expr{n.X}
	case *ast.CallExpr:
		if f.isBuiltin(n, "delete") || f.isBuiltin(n, "clear") {
			targets = n.Args[:1]
		}
	}
	for _, e := range targets {
		// Writing a part of a value writes the value, unless a pointer leads to the part.
		f.written[e] = true
		for e = whole(e); e != nil && !isPointer(f.TypesInfo.TypeOf(e)); e = whole(e) {
			f.written[e] = true
		}
	}
}

// whole returns the value of which e is a field or an element, or nil.
func whole(e ast.Expr) ast.Expr {
	switch e := ast.Unparen(e).(type) {
	case *ast.SelectorExpr:
		return e.X
	case *ast.IndexExpr:
		return e.X
	}
	return nil
}

func (f *function) body(body *ast.BlockStmt, ctx context) (exit locks) {
	return f.follow(body, ctx.held, func(n ast.Node, held locks) { f.check(n, context{held, ctx.inLocked}) })
}

// check checks a statement or an expression.
func (f *function) check(root ast.Node, ctx context) {
	ast.Inspect(root, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.GoStmt:
			f.call(n.Call, ctx, context{})
		case *ast.CallExpr:
			f.call(n, ctx, ctx)
		case *ast.FuncLit:
			if !f.isClosure(n) { // it is stored or returned, and runs later
				f.literal(n, context{inLocked: ctx.inLocked})
			}
		case *ast.AssignStmt:
			for _, left := range n.Lhs {
				if f.closures[f.variable(left)] == nil {
					f.check(left, ctx)
				}
			}
			for _, right := range n.Rhs {
				f.check(right, ctx)
			}
		case *ast.SelectorExpr, *ast.Ident:
			f.invoke(n.(ast.Expr), ctx, ctx)
		default:
			return true
		}
		return false
	})
}

func (f *function) isClosure(literal *ast.FuncLit) bool {
	for _, l := range f.closures {
		if l == literal {
			return true
		}
	}
	return false
}

// startsGoroutine reports whether fn, which may be nil, calls its argument in another goroutine.
func startsGoroutine(fn *types.Func) bool {
	return fn != nil && slices.Contains([]string{"Go", "AfterFunc", "goLimited"}, fn.Name())
}

// call checks a call whose operands are evaluated in ctx, and whose function runs in
// runs. Functions among the arguments run there too, with the locks that the callee adds.
func (f *function) call(call *ast.CallExpr, ctx, runs context) {
	f.invoke(call.Fun, ctx, runs)
	callee := f.callee(call)
	if startsGoroutine(callee) {
		runs = context{}
	}
	for i, arg := range call.Args {
		inner := runs
		if s := f.summaries[callee]; s != nil {
			inner.held = inner.held.union(s.calls[i])
		}
		f.invoke(arg, ctx, inner)
	}
}

// invoke checks an operand of a call. If it is a function, that runs in runs.
func (f *function) invoke(e ast.Expr, ctx, runs context) {
	switch e := ast.Unparen(e).(type) {
	case *ast.FuncLit:
		f.literal(e, runs)
	case *ast.Ident:
		f.use(e, false, runs)
	case *ast.SelectorExpr:
		f.field(e, ctx)
		f.check(e.X, ctx)
		f.use(e.Sel, f.isFresh(e.X), runs)
	default:
		f.check(e, ctx)
	}
}

func (f *function) literal(literal *ast.FuncLit, ctx context) {
	if !f.entered[literal] {
		f.entered[literal] = true
		f.body(literal.Body, ctx)
		delete(f.entered, literal)
	}
}

// use checks a name that may stand for a function, which runs in ctx.
func (f *function) use(id *ast.Ident, onFresh bool, ctx context) {
	switch object := f.TypesInfo.Uses[id].(type) {
	case *types.Func:
		if object.Pkg() == f.Pkg && needsLock(object) && !onFresh {
			f.lockedCall(id, object.Origin(), ctx)
		}
	case *types.Var:
		if literal := f.closures[object]; literal != nil {
			f.literal(literal, ctx)
		}
		if _, ok := object.Type().Underlying().(*types.Signature); !ok {
			return
		}
		if i := slices.Index(slices.Collect(f.fn.Signature().Params().Variables()), object); i >= 0 {
			f.calls[i] = f.calls[i].union(ctx.held)
		}
	}
}

func (f *function) lockedCall(id *ast.Ident, callee *types.Func, ctx context) {
	if s := f.summaries[callee]; s != nil && len(s.needs) > 0 {
		f.require(id, s.needs, ctx)
	} else if len(ctx.held) == 0 && !ctx.inLocked {
		f.findings[id.Pos()] = id.Name + " is called without a lock"
	}
}

// field checks a selector that may name a field.
func (f *function) field(sel *ast.SelectorExpr, ctx context) {
	field := f.variable(sel)
	if f.isFresh(sel.X) {
		return
	}
	if mu := f.guards[field]; mu != nil && f.written[sel] {
		f.require(sel.Sel, locks{mu: write}, ctx)
	} else if mu != nil {
		f.require(sel.Sel, locks{mu: read}, ctx)
	} else if mutexes := f.siblings[field]; mutexes != nil {
		if f.uses[field] == nil {
			f.uses[field] = &usage{always: mutexes}
		}
		use := f.uses[field]
		use.always, use.written = use.always.intersect(ctx.held), use.written || f.written[sel]
	}
}

// isFresh reports whether e is a value that was created here, or a part of one.
func (f *function) isFresh(e ast.Expr) bool {
	for whole(e) != nil {
		if isPointer(f.TypesInfo.TypeOf(e)) {
			return false // a new value may point to an old one
		}
		e = whole(e)
	}
	return f.fresh[f.variable(e)]
}

// require checks that id is used with the locks that it needs.
func (f *function) require(id *ast.Ident, needs locks, ctx context) {
	switch missing := needs.without(ctx.held); {
	case len(missing) == 0:
	case ctx.inLocked:
		f.needs = f.needs.union(missing)
	case len(missing.intersect(ctx.held)) > 0:
		f.findings[id.Pos()] = fmt.Sprintf("%s needs the write lock of %s", id.Name, missing)
	default:
		f.findings[id.Pos()] = fmt.Sprintf("%s is used without %s: lock it, or end the name of %s in Locked if its callers do", id.Name, missing, f.fn.Name())
	}
}
