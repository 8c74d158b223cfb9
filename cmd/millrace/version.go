package main

import (
	"fmt"
	"runtime"
	"runtime/debug"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/internal/store/datadir"
	"github.com/millrace-mq/millrace/internal/store/feature"
)

// commit is the Git revision of a release build. The linker sets it.
var commit = ""

// versionText returns the release version set by the linker, or else the Go module version.
func versionText() string {
	if v := node.Version; v != "dev" {
		return v
	}
	if info, ok := debug.ReadBuildInfo(); ok && info.Main.Version != "" {
		return info.Main.Version
	}
	return "dev"
}

// commitText returns the Git revision that the binary was built from, or "unknown".
func commitText() string {
	if commit != "" {
		return commit
	}
	info, _ := debug.ReadBuildInfo() // nil if the binary has no build info
	if info != nil {
		for _, s := range info.Settings {
			if s.Key == "vcs.revision" {
				return s.Value
			}
		}
	}
	return "unknown"
}

func versionCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "version",
		Short: "Print the version and supported data formats",
		Args:  argRange(0, 0),
		Run: func(c *cobra.Command, _ []string) {
			fmt.Fprintf(c.OutOrStdout(), "millrace %s %s %s/%s\ncommit %s\ndata format: reads and writes format %d (readable by all later Millrace versions)\nfeature level %d\n",
				versionText(), runtime.Version(), runtime.GOOS, runtime.GOARCH, commitText(), datadir.Format, feature.Supported())
		},
	}
}
