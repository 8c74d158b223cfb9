package lint

import (
	"go/ast"
	"strings"
	"testing"
)

// The system clock can be changed at any time, so node code must not take Unix timestamps from it.
// It must use the node's clock (internal/platform/clock).
func TestNodeDoesNotUseWallClock(t *testing.T) {
	for _, s := range sources(t) {
		if s.test || s.pkg != "" && (!strings.HasPrefix(s.pkg, "internal/") || !inNode(s.pkg)) || s.pkg == "internal/platform/clock" {
			continue
		}
		ast.Inspect(s.file, func(n ast.Node) bool {
			unix, ok := n.(*ast.SelectorExpr)
			if !ok || !strings.HasPrefix(unix.Sel.Name, "Unix") {
				return true
			}
			if call, ok := unix.X.(*ast.CallExpr); ok {
				if now, ok := call.Fun.(*ast.SelectorExpr); ok && now.Sel.Name == "Now" {
					t.Errorf("%s:%d: Now().%s reads the system clock, which can jump: use internal/platform/clock", s.path, s.line(n), unix.Sel.Name)
				}
			}
			return true
		})
	}
}
