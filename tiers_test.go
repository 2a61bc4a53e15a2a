package ovnd_test

import (
	"go/ast"
	"go/build"
	"go/types"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// A rule forbids calls in tests.
type rule struct {
	call   *regexp.Regexp
	remedy string
}

var rules = []rule{
	{regexp.MustCompile(`^testing\.Short\(`), "name a tier, with internal/testutil/tier"},
	// Examples cannot skip themselves.
	{regexp.MustCompile(`^flag\.Set\("test\.(run|skip)", ([^"]|"\^?[^E^])`), "let each test name its tier, with internal/testutil/tier"},
	{regexp.MustCompile(`^exec\.Command(Context)?\((\S+, )?"go",`), "use internal/testutil/gocmd, or Go may cache a result that is no longer true"},
}

// inputs matches the variables without which a test may skip itself, because they give it something to work on.
var inputs = regexp.MustCompile(`Getenv\((dockerEnv|debianEnv|programEnv|"CGO_ENABLED")\)`)

// TestEachTestHasATier looks for tests that no command would run. "go test ./..." starts each test that is compiled, and
// the test then says which tier it needs. That holds while nothing else chooses tests.
func TestEachTestHasATier(t *testing.T) {
	for path, file := range sources(t, 0) {
		if !strings.HasSuffix(path, "_test.go") {
			continue
		}
		if !isCompiled(path) {
			t.Errorf("no command compiles %s: name a tier instead of a build tag", path)
		}
		for node := range ast.Preorder(file) {
			switch node := node.(type) {
			case *ast.CallExpr:
				checkCall(t, path, node)
			case *ast.IfStmt:
				if cond := types.ExprString(node.Cond); skips(node.Body) && strings.Contains(cond, "Getenv(") && !inputs.MatchString(cond) {
					t.Errorf("%s skips a test if %s: name a tier, with internal/testutil/tier", path, cond)
				}
			}
		}
	}
}

func checkCall(t *testing.T, path string, call *ast.CallExpr) {
	t.Helper()
	if selector, ok := call.Fun.(*ast.SelectorExpr); !ok || !isName(selector.X) {
		return // printing whole chains of calls takes long
	}
	text := types.ExprString(call)
	for _, r := range rules {
		if r.call.MatchString(text) {
			t.Errorf("%s calls %s: %s", path, text, r.remedy)
		}
	}
}

func isName(e ast.Expr) bool {
	_, ok := e.(*ast.Ident)
	return ok
}

// skips reports whether a block begins with a call of Skip, Skipf or SkipNow.
func skips(block *ast.BlockStmt) bool {
	if len(block.List) == 0 {
		return false
	}
	statement, ok := block.List[0].(*ast.ExprStmt)
	return ok && regexp.MustCompile(`^[\w.]+\.Skip(f|Now)?\(`).MatchString(types.ExprString(statement.X))
}

// isCompiled reports whether a file is built, without tags, for one of the systems on which tests run.
func isCompiled(path string) bool {
	for _, system := range []string{"linux/amd64", "linux/arm64", "darwin/arm64", "windows/amd64"} {
		context := build.Default
		context.GOOS, context.GOARCH, _ = strings.Cut(system, "/")
		if ok, _ := context.MatchFile(filepath.Split(path)); ok { // sources has read the file
			return true
		}
	}
	return false
}

// TestEachTierHasACommand also holds README's command to the quick tier of all packages.
func TestEachTierHasACommand(t *testing.T) {
	for file, command := range map[string]string{
		"README.md": `(?m)^go test \./\.\.\.$`,
		".ci/run":   `(?s)OVND_TIER=\$tier .*\btier=ci\b.*\btier=full\b`,
		"Makefile":  `OVND_TIER=soak .* \./\.\.\.\n`,
	} {
		text, err := os.ReadFile(file)
		if err != nil || !regexp.MustCompile(command).Match(text) {
			t.Errorf("%s has no command like %s (error %v)", file, command, err)
		}
	}
}
