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

// platform is a system with a processor, by Go's names.
type platform struct{ os, arch string }

// all are the platforms of a release.
var all = []string{
	"linux/amd64", "linux/arm64", "linux/arm", "linux/riscv64",
	"darwin/amd64", "darwin/arm64", "windows/amd64", "windows/arm64", "freebsd/amd64", "freebsd/arm64",
}

func parsePlatforms(text string) ([]platform, error) {
	var found []platform
	for _, name := range strings.Split(text, ",") {
		if !slices.Contains(all, name) {
			return nil, fmt.Errorf("platform %q: there are %s", name, strings.Join(all, ","))
		}
		system, arch, _ := strings.Cut(name, "/")
		found = append(found, platform{system, arch})
	}
	return found, nil
}

// binary is where the program for a platform is built.
func (r *release) binary(p platform) string {
	name := "millrace"
	if p.os == "windows" {
		name += ".exe"
	}
	return filepath.Join(r.work, p.os+"_"+p.arch, name)
}

// programs builds for each platform.
func (r *release) programs(ctx context.Context) error {
	for _, p := range r.platforms {
		// 32 bits are for the first Raspberry Pi too, which has version 6 of ARM.
		env := []string{"GOOS=" + p.os, "GOARCH=" + p.arch, "GOARM=6", "CGO_ENABLED=0"}
		flags := []string{"build", "-trimpath", "-buildvcs=false", "-pgo", r.pgo, "-ldflags", r.ldflags, "-o", r.binary(p), "./cmd/millrace"}
		if err := run(ctx, env, "go", flags...); err != nil {
			return err
		}
	}
	return nil
}

// manual has a build of the program write man pages and completions.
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

// compress compresses a file, the same way each time.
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
