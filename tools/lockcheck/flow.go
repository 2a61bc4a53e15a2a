package main

import (
	"go/ast"
	"go/types"
	"maps"

	"golang.org/x/tools/go/cfg"
	"golang.org/x/tools/go/types/typeutil"
)

// follow calls visit for each statement and condition of body, with the locks that are
// held on all ways to it. It returns the locks that body leaves held.
func (c *checker) follow(body *ast.BlockStmt, entry locks, visit func(ast.Node, locks)) (exit locks) {
	graph := cfg.New(body, func(call *ast.CallExpr) bool { return !c.isBuiltin(call, "panic") })
	before := c.locksAtBlocks(graph, entry)
	var deferred locks // unlocked at the end
	returned := false
	for _, block := range graph.Blocks {
		held, reached := before[block]
		if !reached {
			continue
		}
		for _, n := range block.Nodes {
			visit(n, held)
			held = c.after(n, held)
			if d, ok := n.(*ast.DeferStmt); ok {
				deferred = deferred.union(c.unlockedIn(d)).union(c.after(d, nil))
			}
		}
		if block.Return() != nil {
			if returned {
				held = held.intersect(exit)
			}
			exit, returned = held, true
		}
	}
	return exit.without(deferred)
}

// locksAtBlocks returns the locks at the start of each block that can be reached.
func (c *checker) locksAtBlocks(graph *cfg.CFG, entry locks) map[*cfg.Block]locks {
	before := map[*cfg.Block]locks{graph.Blocks[0]: entry}
	for queue := graph.Blocks[:1:1]; len(queue) > 0; queue = queue[1:] {
		held := before[queue[0]]
		for _, n := range queue[0].Nodes {
			held = c.after(n, held)
		}
		for _, next := range queue[0].Succs {
			known, reached := before[next]
			if !reached {
				known = held
			}
			if common := known.intersect(held); !reached || !maps.Equal(common, known) {
				before[next], queue = common, append(queue, next)
			}
		}
	}
	return before
}

// after returns the locks that are held after n. A TryLock counts as a success.
func (c *checker) after(n ast.Node, held locks) locks {
	ast.Inspect(n, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.FuncLit, *ast.GoStmt:
			return false
		case *ast.DeferStmt:
			held = c.after(n.Call.Fun, held) // defer s.lock()()
			return false
		case *ast.CallExpr:
			if mu, m := c.mutexCall(n); mu != nil && m == 0 {
				held = held.without(locks{mu: write})
			} else if mu != nil {
				held = held.union(locks{mu: m})
			} else if s := c.summaries[c.callee(n)]; s != nil {
				held = held.union(s.acquires)
			}
		}
		return true
	})
	return held
}

func (c *checker) unlockedIn(root ast.Node) (unlocked locks) {
	for n := range ast.Preorder(root) {
		if call, ok := n.(*ast.CallExpr); ok {
			if mu, m := c.mutexCall(call); mu != nil && m == 0 {
				unlocked = unlocked.union(locks{mu: write})
			}
		}
	}
	return unlocked
}

var modeAfter = map[string]mode{"Lock": write, "TryLock": write, "RLock": read, "TryRLock": read, "Unlock": 0, "RUnlock": 0}

// mutexCall returns the mutex that a call locks or unlocks, or nil, and its mode afterwards.
func (c *checker) mutexCall(call *ast.CallExpr) (*types.Var, mode) {
	sel, ok := call.Fun.(*ast.SelectorExpr)
	if !ok {
		return nil, 0
	}
	m, known := modeAfter[sel.Sel.Name]
	method := c.callee(call)
	if !known || method == nil || method.Signature().Recv() == nil || !isMutex(method.Signature().Recv().Type()) {
		return nil, 0
	}
	mu, path := c.variable(sel.X), c.TypesInfo.Selections[sel].Index()
	for t := c.TypesInfo.TypeOf(sel.X); len(path) > 1; path = path[1:] { // the mutex is embedded
		field := pointee(t).Underlying().(*types.Struct).Field(path[0])
		mu, t = field.Origin(), field.Type()
	}
	return mu, m
}

// callee returns the function or method that is called, or nil.
func (c *checker) callee(call *ast.CallExpr) *types.Func {
	if fn, ok := typeutil.Callee(c.TypesInfo, call).(*types.Func); ok {
		return fn.Origin()
	}
	return nil
}

func (c *checker) isBuiltin(call *ast.CallExpr, name string) bool {
	b, ok := typeutil.Callee(c.TypesInfo, call).(*types.Builtin)
	return ok && b.Name() == name
}
