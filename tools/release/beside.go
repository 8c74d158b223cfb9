package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"strings"
)

const (
	cyclonedx = "github.com/CycloneDX/cyclonedx-gomod/cmd/cyclonedx-gomod@v1.10.0"
	// images is the container repository to which the release workflow pushes the image.
	images = "ghcr.io/millrace-mq/millrace"
)

// image builds one multi-platform container image for all Linux platforms.
func (r *release) image(ctx context.Context) error {
	var binaries []string
	for _, p := range r.platforms {
		if p.os == "linux" {
			binaries = append(binaries, r.binary(p))
		}
	}
	if len(binaries) == 0 {
		return nil
	}
	return run(ctx, nil, "go", "run", "./tools/image", "-index", "-binary", strings.Join(binaries, ","), "-tag", images+":"+r.version,
		"-o", filepath.Join(r.out, "millrace_"+r.version+"_image.tar"))
}

// chart packages the Helm chart, with its version and image tag set to this release.
func (r *release) chart(context.Context) error {
	const dir = "deploy/helm/millrace"
	var files []entry
	err := fs.WalkDir(os.DirFS(dir), ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		text, err := os.ReadFile(filepath.Join(dir, name))
		for _, line := range map[string][]string{
			"Chart.yaml":  {"version: " + r.version, "appVersion: " + r.version},
			"values.yaml": {"  repository: " + images, "  tag: " + r.version},
		}[name] {
			key, _, _ := strings.Cut(line, ":")
			old := regexp.MustCompile("(?m)^" + key + ":.*$")
			if !old.Match(text) {
				return fmt.Errorf("%s does not contain the key %q", name, key)
			}
			text = old.ReplaceAll(text, []byte(line))
		}
		files = append(files, entry{path.Join("millrace", name), 0o644, text})
		return err
	})
	return errors.Join(err, r.pack("millrace-"+r.version+".tgz", writeTar, files))
}

// writeSBOM writes a CycloneDX software bill of materials that lists the modules in the binary.
func (r *release) writeSBOM(ctx context.Context) error {
	path := filepath.Join(r.out, "millrace_"+r.version+".cdx.json")
	return run(ctx, nil, "go", "run", "-trimpath", cyclonedx, "bin", "-json", "-std", "-noserial", "-notimestamp", "-version", "v"+r.version,
		"-output", path, r.binary(r.platforms[0]))
}

// notes writes NOTES.md from this version's section of the changelog, or from the Unreleased
// section if there is none.
func (r *release) notes(context.Context) error {
	text, err := os.ReadFile("CHANGELOG.md")
	if err != nil {
		return err
	}
	for _, name := range []string{regexp.QuoteMeta(r.version), "Unreleased"} {
		if m := regexp.MustCompile(`(?s)\n## ` + name + `\b[^\n]*\n(.*?)(?:\n## |$)`).FindSubmatch(text); m != nil {
			return r.write("NOTES.md", r.absoluteLinks(strings.TrimSpace(string(m[1])))+"\n")
		}
	}
	return fmt.Errorf("CHANGELOG.md has no heading %q", "## "+r.version)
}

// absoluteLinks rewrites relative Markdown links as GitHub URLs at the release tag, so that they
// work on any page.
func (r *release) absoluteLinks(text string) string {
	page := "](https://github.com/millrace-mq/millrace/blob/v" + r.version + "/"
	text = strings.ReplaceAll(text, "](#", page+"CHANGELOG.md#")
	return regexp.MustCompile(`\]\(([^):]+\))`).ReplaceAllString(text, page+"$1")
}
