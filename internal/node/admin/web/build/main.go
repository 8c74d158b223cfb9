// Command build bundles the dashboard from src and lib into dist. Run it with "make page".
package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/evanw/esbuild/pkg/api"
)

func main() {
	files, err := bundle(".")
	if err == nil {
		err = write("dist", files)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "page:", err)
		os.Exit(1)
	}
}

// bundle builds the dashboard in dir and returns the output files by name.
func bundle(dir string) (map[string][]byte, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return nil, err
	}
	lib := func(name string) string { return filepath.Join(dir, "lib", name) }
	r := api.Build(api.BuildOptions{
		AbsWorkingDir: dir,
		EntryPoints:   []string{"src/app.tsx", "src/app.css"},
		Outdir:        "dist",
		Bundle:        true,
		// Put dynamic imports into separate files, whose names contain a hash of their content. A
		// dashboard that stays open during an upgrade requests the old names, so it cannot load
		// incompatible code from the new version.
		Splitting:  true,
		ChunkNames: "[name]-[hash]",
		Format:     api.FormatESModule,
		Target:     api.ES2022,
		// Keep CSS nesting in the output, which requires a browser from 2024 or later. Otherwise
		// esbuild would expand the nested rules for the light and dark colors.
		Supported:         map[string]bool{"nesting": true},
		MinifyWhitespace:  true,
		MinifyIdentifiers: true,
		MinifySyntax:      true,
		Charset:           api.CharsetUTF8,
		// The classic JSX transform produces less code than the automatic runtime.
		JSXFactory:  "createElement",
		JSXFragment: "Fragment",
		Inject:      []string{lib("preact.mjs")},
		Alias: map[string]string{
			"preact": lib("preact.mjs"), "preact/hooks": lib("hooks.mjs"), "uplot": lib("uPlot.esm.js"),
		},
		TsconfigRaw: "{}",
		Banner:      map[string]string{"js": "/* Preact, uPlot: MIT, see admin/web/lib/LICENSES */"},
	})
	if len(r.Errors) > 0 {
		return nil, errors.New(api.FormatMessages(r.Errors, api.FormatMessagesOptions{})[0])
	}
	files := map[string][]byte{}
	for _, f := range r.OutputFiles {
		files[filepath.Base(f.Path)] = f.Contents
	}
	for _, name := range []string{"index.html", "icon.svg"} {
		if files[name], err = os.ReadFile(filepath.Join(dir, "src", name)); err != nil {
			return nil, err
		}
	}
	return files, nil
}

// write replaces the contents of dir with files.
func write(dir string, files map[string][]byte) error {
	if err := os.RemoveAll(dir); err != nil {
		return err
	}
	if err := os.Mkdir(dir, 0o755); err != nil {
		return err
	}
	for name, text := range files {
		if err := os.WriteFile(filepath.Join(dir, name), text, 0o644); err != nil {
			return err
		}
	}
	return nil
}
