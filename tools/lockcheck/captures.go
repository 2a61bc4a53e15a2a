package main

import (
	"fmt"
	"go/ast"
	"go/token"
	"go/types"
	"slices"
)

// An assignment is a place where a function changes one of its variables.
type assignment struct {
	variable *types.Var
	pos      token.Pos
}

// checkCaptures reports the variables that a goroutine uses while the function that started it may
// assign them. The race detector finds these only if a test has the right timing.
func (c *checker) checkCaptures(body *ast.BlockStmt) {
	assignments := c.assignmentsIn(body)
	ast.PreorderStack(body, nil, func(n ast.Node, stack []ast.Node) bool {
		if literal, ok := n.(*ast.FuncLit); ok && c.runsInGoroutine(stack) {
			for _, a := range assignments {
				if use := c.firstUse(literal, a.variable); use != nil && c.mayFollow(a, literal, stack) {
					c.findings[use.Pos()] = fmt.Sprintf("a goroutine uses %s, which line %d assigns meanwhile: give it a copy", use.Name, c.Fset.Position(a.pos).Line)
				}
			}
		}
		return true
	})
}

// runsInGoroutine reports whether the function literal below stack is started as a goroutine.
func (c *checker) runsInGoroutine(stack []ast.Node) bool {
	call, ok := stack[len(stack)-1].(*ast.CallExpr)
	if !ok {
		return false
	}
	_, isGo := stack[len(stack)-2].(*ast.GoStmt)
	return isGo || startsGoroutine(c.callee(call))
}

func (c *checker) assignmentsIn(body *ast.BlockStmt) (all []assignment) {
	for n := range ast.Preorder(body) {
		var targets []ast.Expr
		switch n := n.(type) {
		case *ast.AssignStmt:
			targets = n.Lhs
		case *ast.IncDecStmt:
			targets = []ast.Expr{n.X}
		}
		for _, target := range targets {
			name, _ := target.(*ast.Ident)
			if v, ok := c.TypesInfo.Uses[name].(*types.Var); ok {
				all = append(all, assignment{v, n.End()})
			}
		}
	}
	return all
}

// firstUse returns nil unless literal captures v.
func (c *checker) firstUse(literal *ast.FuncLit, v *types.Var) *ast.Ident {
	for n := range ast.Preorder(literal) {
		if name, ok := n.(*ast.Ident); ok && c.TypesInfo.Uses[name] == v && !contains(literal, v.Pos()) {
			return name
		}
	}
	return nil
}

// mayFollow reports whether an assignment can come after the start of literal: further down, or in the
// next round of a loop. It ignores whether the function waits for the goroutine in between.
func (c *checker) mayFollow(a assignment, literal *ast.FuncLit, stack []ast.Node) bool {
	if contains(literal, a.pos) {
		return false
	}
	return a.pos > literal.End() || slices.ContainsFunc(stack, func(n ast.Node) bool {
		switch n.(type) {
		case *ast.ForStmt, *ast.RangeStmt:
			return contains(n, a.pos) && !contains(n, a.variable.Pos())
		}
		return false
	})
}

func contains(n ast.Node, pos token.Pos) bool { return n.Pos() <= pos && pos < n.End() }
