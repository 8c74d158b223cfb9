// Command build makes the files of the page in dist from src and lib. Run it by "make page".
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

// bundle builds the page whose folder is dir, and gives its files by name.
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
		// What is imported on demand has files of its own. Their names change with them: a page
		// that was open while the node was replaced cannot load what does not fit it.
		Splitting:  true,
		ChunkNames: "[name]-[hash]",
		Format:     api.FormatESModule,
		Target:     api.ES2022,
		// Browsers of 2024 and later. Without this, colours for light and dark would be written out
		// for older ones.
		Supported:         map[string]bool{"nesting": true},
		MinifyWhitespace:  true,
		MinifyIdentifiers: true,
		MinifySyntax:      true,
		Charset:           api.CharsetUTF8,
		JSX:               api.JSXAutomatic,
		JSXImportSource:   "preact",
		Alias: map[string]string{
			"preact": lib("preact.mjs"), "preact/hooks": lib("hooks.mjs"), "preact/jsx-runtime": lib("jsxRuntime.mjs"), "uplot": lib("uPlot.esm.js"),
		},
		TsconfigRaw: "{}",
		Banner:      map[string]string{"js": "/* With Preact and uPlot, MIT licence: internal/admin/web/lib/LICENSES */"},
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

// write puts files into a folder, which has no others then.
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
