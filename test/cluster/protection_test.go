package cluster

import (
	"fmt"
	"strings"
	"testing"
)

func TestOwnExportDoesNotHideAnEdit(t *testing.T) {
	for _, n := range []int{1, 3} {
		t.Run(fmt.Sprint(n, " nodes"), func(t *testing.T) {
			w := newWorkspace(t)
			anna := passwordLines("anna")
			w.write("users", anna+passwordLines("ben"))
			no, _ := w.start(n, "access: {users: DIR/users}\n")
			out, _ := no.command(within(t), 0, "config", "export")
			_, export, _ := strings.Cut(out, "\n")
			w.write("millrace.yaml", export)
			no.mustRun(t, 0, true, "reload")
			w.write("users", anna)
			no.mustRun(t, 0, false, "reload", "differs from its copy in file_contents")
			w.remove("users")
			no.mustRun(t, 0, true, "reload")
		})
	}
}

func TestApplyEndsNoProtectionByOmission(t *testing.T) {
	w := newWorkspace(t)
	w.write("rules.yaml", "rules: [{allow: all}]\n")
	no, _ := w.start(3, "access: {rules: DIR/rules.yaml}\n")
	bare := w.write("bare.yaml", "limits: {max_inflight: 100}\n")
	no.mustRun(t, 0, false, "config apply --yes "+bare, "node.run_without to [access.rules]")
	no.mustRun(t, 0, true, "config apply --skip-unconfirmed "+bare, "nothing was applied")
	no.mustRun(t, 0, true, "config apply --yes "+w.write("meant.yaml", "node: {run_without: [access.rules]}\n"), "applied version 2")
}
