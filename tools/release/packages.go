package main

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

const nfpm = "github.com/goreleaser/nfpm/v2/cmd/nfpm@v2.49.1"

// packages builds the Debian and RPM packages.
func (r *release) packages(ctx context.Context) error {
	return errors.Join(r.buildPackages(ctx, "deb"), r.buildPackages(ctx, "rpm"))
}

func (r *release) debian(ctx context.Context) error { return r.buildPackages(ctx, "deb") }

func (r *release) buildPackages(ctx context.Context, kind string) error {
	for _, p := range r.platforms {
		if p.os != "linux" {
			continue
		}
		arch := p.arch
		if arch == "arm" {
			arch = "arm6" // package formats distinguish ARM versions
		}
		env := []string{"VERSION=" + r.version, "ARCH=" + arch, "BINARY=" + r.binary(p), "MANUAL=" + r.manualDir()}
		if err := run(ctx, env, "go", "run", "-trimpath", nfpm, "package", "-f", "deploy/debian/nfpm.yaml", "-p", kind, "-t", r.out); err != nil {
			return err
		}
	}
	return nil
}

// repository adds the index files that make the release directory a flat APT repository. A flat
// repository has no subdirectories, so it also works on a GitHub release page.
func (r *release) repository(context.Context) error {
	files, err := filepath.Glob(filepath.Join(r.out, "*.deb"))
	if err != nil || len(files) == 0 {
		return err
	}
	var index strings.Builder
	var archs []string
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			return err
		}
		control, err := readControlFile(text)
		if err != nil {
			return fmt.Errorf("%s: %w", file, err)
		}
		for line := range strings.Lines(control) {
			if arch, ok := strings.CutPrefix(line, "Architecture: "); ok && !slices.Contains(archs, strings.TrimSpace(arch)) {
				archs = append(archs, strings.TrimSpace(arch))
			}
		}
		fmt.Fprintf(&index, "%s\nFilename: %s\nSize: %d\nSHA256: %x\n\n", strings.TrimSpace(control), filepath.Base(file), len(text), sha256.Sum256(text))
	}
	if err := r.write("Packages", index.String()); err != nil {
		return err
	}
	about := fmt.Sprintf("Origin: Millrace\nLabel: Millrace\nSuite: stable\nArchitectures: %s\nDate: %s\nDescription: Millrace %s\nSHA256:\n %x %d Packages\n",
		strings.Join(archs, " "), r.date.Format("Mon, 02 Jan 2006 15:04:05 UTC"), r.version, sha256.Sum256([]byte(index.String())), index.Len())
	if r.key == nil {
		return r.write("Release", about)
	}
	signed, err := r.key.clearsign(about, r.date)
	if err != nil {
		return err
	}
	public, err := r.key.openPGP()
	return errors.Join(err, r.write("InRelease", signed), r.write("millrace.asc", public))
}

// readControlFile returns the control file of a Debian package. The package is an ar archive whose
// control.tar.gz member contains that file.
func readControlFile(deb []byte) (string, error) {
	const magic, header = "!<arch>\n", 60
	for rest := bytes.TrimPrefix(deb, []byte(magic)); len(rest) >= header; {
		name, length := strings.TrimRight(string(rest[:16]), " /"), strings.TrimSpace(string(rest[48:58]))
		size, err := strconv.Atoi(length)
		if err != nil || size < 0 || header+size > len(rest) {
			break
		}
		if name != "control.tar.gz" {
			rest = rest[min(header+size+size%2, len(rest)):]
			continue
		}
		z, err := gzip.NewReader(bytes.NewReader(rest[header : header+size]))
		if err != nil {
			return "", err
		}
		t := tar.NewReader(z)
		for {
			h, err := t.Next()
			if err != nil {
				return "", err
			}
			if filepath.Base(h.Name) == "control" {
				text, err := io.ReadAll(t)
				return string(text), err
			}
		}
	}
	return "", errors.New("invalid Debian package: control.tar.gz not found")
}
