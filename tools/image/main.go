// Command image packs a static Millrace binary into a container image. It needs no container daemon
// and no base image. `make image` runs it as
//
//	go run ./tools/image -binary bin/millrace -tag millrace:dev -o bin/millrace-image.tar
//
// Load the file with `docker load -i`, `podman load -i` or `skopeo copy docker-archive:`. The image
// contains the binary, the CA certificates of the build machine, and an empty /data directory. It
// runs as user 65532.
//
// With -index, the file is a multi-platform OCI archive with one image per binary. Load it with
// `skopeo copy --all oci-archive:`, podman or docker.
package main

import (
	"archive/tar"
	"bytes"
	"debug/elf"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
)

func main() {
	binary := flag.String("binary", "bin/millrace", "path of a statically linked Linux binary")
	tag := flag.String("tag", "millrace:dev", "image name and tag")
	out := flag.String("o", "bin/millrace-image.tar", "output file")
	index := flag.Bool("index", false, "build a multi-platform image from a comma-separated list in -binary")
	flag.Parse()
	write := pack
	if *index {
		write = packIndex
	}
	if err := write(*binary, *tag, *out); err != nil {
		fmt.Fprintln(os.Stderr, "image:", err)
		os.Exit(1)
	}
	fmt.Printf("wrote image %s to %s; load it with: docker load -i %s\n", *tag, *out, *out)
}

func pack(binary, tag, out string) error {
	ref, err := name.NewTag(tag)
	if err != nil {
		return err
	}
	img, err := image(binary)
	if err != nil {
		return err
	}
	return tarball.WriteToFile(out, ref, img)
}

// image builds the container image for one binary.
func image(binary string) (v1.Image, error) {
	platform, err := platformOf(binary)
	if err != nil {
		return nil, err
	}
	content, err := layer(binary)
	if err != nil {
		return nil, err
	}
	l, err := tarball.LayerFromOpener(func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(content)), nil })
	if err != nil {
		return nil, err
	}
	img, err := mutate.AppendLayers(empty.Image, l)
	if err != nil {
		return nil, err
	}
	conf, err := img.ConfigFile()
	if err != nil {
		return nil, err
	}
	conf = conf.DeepCopy()
	conf.OS = platform.OS
	conf.Architecture = platform.Architecture
	conf.Variant = platform.Variant
	conf.Config = v1.Config{
		User: fmt.Sprintf("%d:%d", owner, owner), WorkingDir: "/data",
		Entrypoint: []string{"/millrace"}, Cmd: []string{"serve"},
		Env:          []string{"PATH=/", "MILLRACE_NODE__DATA_DIR=/data"},
		Volumes:      map[string]struct{}{"/data": {}},
		ExposedPorts: map[string]struct{}{"1883/tcp": {}, "18083/tcp": {}, "7946/tcp": {}},
	}
	return mutate.ConfigFile(img, conf)
}

// owner is the user ID and group ID that the node runs as.
const owner = 65532

// platformOf returns the platform of an ELF binary. It returns an error if the binary needs shared
// libraries, because the image contains none.
func platformOf(binary string) (*v1.Platform, error) {
	f, err := elf.Open(binary)
	if err != nil {
		return nil, fmt.Errorf("%s: %w; build a Linux binary with `GOOS=linux make build`", binary, err)
	}
	defer func() { _ = f.Close() }()
	if libs, err := f.ImportedLibraries(); err == nil && len(libs) > 0 {
		return nil, fmt.Errorf("%s requires the shared libraries %v; build it with CGO_ENABLED=0", binary, libs)
	}
	switch f.Machine {
	case elf.EM_X86_64:
		return &v1.Platform{OS: "linux", Architecture: "amd64"}, nil
	case elf.EM_AARCH64:
		return &v1.Platform{OS: "linux", Architecture: "arm64"}, nil
	// Releases target ARMv6, the oldest version with hardware floating point that Go supports.
	case elf.EM_ARM:
		return &v1.Platform{OS: "linux", Architecture: "arm", Variant: "v6"}, nil
	case elf.EM_RISCV:
		return &v1.Platform{OS: "linux", Architecture: "riscv64"}, nil
	}
	return nil, fmt.Errorf("%s has unsupported architecture %s; images support x86-64, ARM and RISC-V", binary, f.Machine)
}

// caBundlePaths lists the usual locations of the system's CA certificate bundle.
var caBundlePaths = []string{"/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"}

// layer returns the image's only layer as a tar archive.
func layer(binary string) ([]byte, error) {
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	add := func(h tar.Header, content []byte) error {
		h.Size, h.ModTime, h.Format = int64(len(content)), time.Unix(0, 0), tar.FormatPAX
		if err := w.WriteHeader(&h); err != nil {
			return err
		}
		_, err := w.Write(content)
		return err
	}
	program, err := os.ReadFile(binary)
	if err != nil {
		return nil, err
	}
	err = errors.Join(
		add(tar.Header{Name: "millrace", Mode: 0o755}, program),
		add(tar.Header{Name: "tmp/", Typeflag: tar.TypeDir, Mode: 0o1777}, nil),
		add(tar.Header{Name: "data/", Typeflag: tar.TypeDir, Mode: 0o700, Uid: owner, Gid: owner}, nil),
	)
	for _, place := range caBundlePaths {
		if certs, read := os.ReadFile(place); read == nil {
			err = errors.Join(err, add(tar.Header{Name: "etc/ssl/certs/ca-certificates.crt", Mode: 0o644}, certs))
			break
		}
	}
	return b.Bytes(), errors.Join(err, w.Close())
}
