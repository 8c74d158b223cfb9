//go:build manual

package main

import (
	"errors"
	"log"
	"os"
	"path/filepath"

	"github.com/spf13/cobra/doc"
)

// With the "manual" build tag, the program only writes man pages and shell completions to a
// directory and exits. The tag keeps the man page generator out of the release binary.
func init() {
	if err := writeManual(os.Args[1]); err != nil {
		log.Fatal(err)
	}
	os.Exit(0)
}

func writeManual(dir string) error {
	root, pages, completions := rootCommand(), filepath.Join(dir, "man"), filepath.Join(dir, "completions")
	root.InitDefaultCompletionCmd()
	if err := errors.Join(os.MkdirAll(pages, 0o755), os.MkdirAll(completions, 0o755)); err != nil {
		return err
	}
	return errors.Join(
		doc.GenManTree(root, &doc.GenManHeader{Source: "Millrace", Manual: "Millrace"}, pages),
		root.GenBashCompletionFileV2(filepath.Join(completions, "millrace.bash"), true),
		root.GenZshCompletionFile(filepath.Join(completions, "_millrace")),
		root.GenFishCompletionFile(filepath.Join(completions, "millrace.fish"), true),
		root.GenPowerShellCompletionFileWithDesc(filepath.Join(completions, "millrace.ps1")),
	)
}
