package main

import (
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// platform is a GOOS and GOARCH pair.
type platform struct{ os, arch string }

// allPlatforms lists the platforms that a release supports.
var allPlatforms = []string{
	"linux/amd64", "linux/arm64", "linux/arm", "linux/riscv64",
	"darwin/amd64", "darwin/arm64", "windows/amd64", "windows/arm64", "freebsd/amd64", "freebsd/arm64",
}

func parsePlatforms(text string) ([]platform, error) {
	var found []platform
	for _, name := range strings.Split(text, ",") {
		if !slices.Contains(allPlatforms, name) {
			return nil, fmt.Errorf("unsupported platform %q; valid platforms are %s", name, strings.Join(allPlatforms, ","))
		}
		system, arch, _ := strings.Cut(name, "/")
		found = append(found, platform{system, arch})
	}
	return found, nil
}

// binary returns the path of the built binary for a platform.
func (r *release) binary(p platform) string {
	name := "millrace"
	if p.os == "windows" {
		name += ".exe"
	}
	return filepath.Join(r.work, p.os+"_"+p.arch, name)
}

// buildBinaries compiles Millrace for each platform.
func (r *release) buildBinaries(ctx context.Context) error {
	for _, p := range r.platforms {
		// GOARM=6 lets the 32-bit ARM build run on the first Raspberry Pi.
		env := []string{"GOOS=" + p.os, "GOARCH=" + p.arch, "GOARM=6", "CGO_ENABLED=0"}
		flags := []string{"build", "-trimpath", "-tags", "grpcnotrace", "-buildvcs=false",
			"-pgo", r.pgo, "-ldflags", r.ldflags, "-o", r.binary(p), "./cmd/millrace"}
		if err := run(ctx, env, "go", flags...); err != nil {
			return err
		}
	}
	return nil
}

// manual generates the man pages and shell completions by running Millrace with the "manual" build
// tag.
func (r *release) manual(ctx context.Context) error {
	dir := r.manualDir()
	if err := run(ctx, nil, "go", "run", "-trimpath", "-buildvcs=false", "-tags", "manual", "./cmd/millrace", dir); err != nil {
		return err
	}
	pages, err := filepath.Glob(filepath.Join(dir, "man", "*.1"))
	for _, page := range pages {
		err = errors.Join(err, compress(page, page+".gz"), os.Remove(page))
	}
	return err
}

func (r *release) manualDir() string { return filepath.Join(r.work, "manual") }

// compress writes a reproducible gzip copy of a file.
func compress(from, to string) error {
	text, err := os.ReadFile(from)
	if err != nil {
		return err
	}
	var b bytes.Buffer
	z := gzip.NewWriter(&b)
	if _, err := z.Write(text); err != nil {
		return err
	}
	return errors.Join(z.Close(), os.WriteFile(to, b.Bytes(), 0o644))
}
