// Command release builds all release artifacts into a directory that any web server can serve:
//
//	RELEASE_KEY="$(cat key.pem)" go run ./tools/release -version 0.9.0 -o bin/release
//
// Builds are reproducible: the same commit and Go version always produce identical files.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// release holds the settings of the release being built.
type release struct {
	version   string
	url       string // base download URL; each release is under v<version>
	ldflags   string
	pgo       string
	platforms []platform
	date      time.Time // commit time, used for all timestamps in the release
	key       *signer   // nil if the release is unsigned
	out       string    // directory for the published files
	work      string    // temporary directory for intermediate files
}

// step is one named stage of the release build.
type step struct {
	name string
	run  func(context.Context) error
}

func main() {
	log.SetFlags(0)
	log.SetPrefix("release: ")
	r := &release{}
	flag.StringVar(&r.version, "version", "", "release version, such as 0.9.0 or 1.0.0-rc1")
	flag.StringVar(&r.url, "url", "https://github.com/millrace-mq/millrace/releases/download", "base download URL; each release is served under v<version>")
	flag.StringVar(&r.pgo, "pgo", "off", "CPU profile for profile-guided optimization, as in the Makefile")
	flag.StringVar(&r.ldflags, "ldflags", "-s -w", "linker flags, as in the Makefile")
	platforms := flag.String("platforms", strings.Join(allPlatforms, ","), "comma-separated OS/ARCH platforms to build")
	deb := flag.Bool("deb", false, "build only a Debian package; accepts any version string")
	flag.StringVar(&r.out, "o", "bin/release", "output directory for the v<version> directory or the Debian package")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	err := r.prepare(*platforms)
	switch {
	case err != nil:
	case *deb:
		err = r.runSteps(ctx, []step{{"programs", r.buildBinaries}, {"manual", r.manual}, {"package", r.debian}})
	default:
		err = r.publish(ctx)
	}
	if err != nil {
		log.Fatal(err)
	}
}

// prepare validates the platforms, source date and signing key before the slow build steps start.
func (r *release) prepare(platforms string) error {
	var err error
	if r.platforms, err = parsePlatforms(platforms); err != nil {
		return err
	}
	if r.date, err = sourceDate(); err != nil {
		return err
	}
	// The packaging tools also read this variable, to produce reproducible timestamps.
	if err = os.Setenv("SOURCE_DATE_EPOCH", strconv.FormatInt(r.date.Unix(), 10)); err != nil {
		return err
	}
	r.key, err = newSigner(os.Getenv("RELEASE_KEY"))
	return err
}

// sourceDate returns the time in SOURCE_DATE_EPOCH (the reproducible builds convention), or else
// the time of the last commit.
func sourceDate() (time.Time, error) {
	text := os.Getenv("SOURCE_DATE_EPOCH")
	if text == "" {
		output, err := exec.Command("git", "log", "-1", "--format=%ct").Output()
		if err != nil {
			return time.Time{}, errors.New("cannot read the commit date from git; set SOURCE_DATE_EPOCH to a Unix time in seconds")
		}
		text = strings.TrimSpace(string(output))
	}
	seconds, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		return time.Time{}, fmt.Errorf("SOURCE_DATE_EPOCH: %w", err)
	}
	return time.Unix(seconds, 0).UTC(), nil
}

// runSteps runs steps in order, with a temporary directory for their intermediate files.
func (r *release) runSteps(ctx context.Context, steps []step) error {
	var err error
	if r.work, err = os.MkdirTemp("", "millrace-release-"); err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(r.work) }() // a leftover temporary directory is harmless
	for _, s := range steps {
		began := time.Now()
		if err := s.run(ctx); err != nil {
			return fmt.Errorf("%s: %w", s.name, cmp.Or(ctx.Err(), err))
		}
		log.Printf("%s: %s", s.name, time.Since(began).Round(time.Second/10))
	}
	return nil
}

var (
	versions = regexp.MustCompile(`^\d+\.\d+\.\d+(-[0-9A-Za-z.]+)?$`)
	// addresses matches URLs that are safe to embed in a shell script without escaping.
	addresses = regexp.MustCompile(`^https?://[0-9A-Za-z._~:/%\[\]@-]+$`)
)

// publish builds the complete release in a staging directory, and renames the directory once every
// step has succeeded.
func (r *release) publish(ctx context.Context) error {
	r.version = strings.TrimPrefix(r.version, "v")
	if !versions.MatchString(r.version) {
		return fmt.Errorf("invalid version %q; use a version such as: make release VERSION=0.9.0", r.version)
	}
	r.url = strings.TrimSuffix(r.url, "/")
	if !addresses.MatchString(r.url) {
		return fmt.Errorf("invalid download URL %q; use an HTTP or HTTPS URL such as http://10.0.0.7:8000", r.url)
	}
	whole := filepath.Join(r.out, "v"+r.version)
	latest := filepath.Join(r.out, "latest")
	r.out = whole + ".new"
	err := errors.Join(os.RemoveAll(r.out), os.MkdirAll(r.out, 0o755))
	if err == nil {
		err = r.runSteps(ctx, []step{
			{"programs", r.buildBinaries}, {"manual", r.manual}, {"archives", r.archives}, {"packages", r.packages}, {"apt repository", r.repository},
			{"image", r.image}, {"chart", r.chart}, {"SBOM", r.writeSBOM}, {"notes", r.notes}, {"checksums", r.checksums}, {"install.sh", r.installer},
		})
	}
	if err == nil {
		err = errors.Join(os.RemoveAll(whole), os.RemoveAll(latest))
	}
	if err == nil {
		err = errors.Join(os.Rename(r.out, whole), os.Symlink("v"+r.version, latest))
	}
	if err != nil {
		return err
	}
	if r.key == nil {
		log.Print("the release is unsigned because RELEASE_KEY is not set; see CONTRIBUTING.md to create a key")
	}
	log.Printf("%s contains release %s; serve its parent directory or upload its files", whole, r.version)
	return nil
}

// write writes a file to the release directory.
func (r *release) write(name, text string) error {
	return os.WriteFile(filepath.Join(r.out, name), []byte(text), 0o644)
}

// run runs a command with additional environment variables. If the command fails, the error
// includes its output.
func run(ctx context.Context, env []string, name string, args ...string) error {
	c := exec.CommandContext(ctx, name, args...)
	c.Env = append(os.Environ(), env...)
	if output, err := c.CombinedOutput(); err != nil {
		return fmt.Errorf("%s %s: %w\n%s", name, strings.Join(args, " "), err, output)
	}
	return nil
}
