// Command release makes everything that a release page has, into a folder that any web server can
// serve:
//
//	RELEASE_KEY="$(cat key.pem)" go run ./tools/release -version 0.9.0 -o bin/release
//
// The same commit gives the same bytes, wherever and whenever it is built by the same Go.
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

// release is one that is being made.
type release struct {
	version   string
	url       string // where releases are: each in a folder v<version>
	ldflags   string
	pgo       string
	platforms []platform
	date      time.Time // of the commit: the time of everything in it
	key       *signer   // nil: nothing is signed
	out       string    // folder of what is published
	work      string    // folder of what is made on the way
}

// step makes a part of a release.
type step struct {
	name string
	run  func(context.Context) error
}

func main() {
	log.SetFlags(0)
	log.SetPrefix("release: ")
	r := &release{}
	flag.StringVar(&r.version, "version", "", "version, as 0.9.0 or 1.0.0-rc1")
	flag.StringVar(&r.url, "url", "https://github.com/millrace-mq/millrace/releases/download", "where releases are to be had: each in a folder v<version>")
	flag.StringVar(&r.pgo, "pgo", "off", "profile that the compiler optimizes by, as in the Makefile")
	flag.StringVar(&r.ldflags, "ldflags", "-s -w", "for the linker, as in the Makefile")
	platforms := flag.String("platforms", strings.Join(all, ","), "what to build for")
	deb := flag.Bool("deb", false, "only a Debian package, of any version")
	flag.StringVar(&r.out, "o", "bin/release", "folder that gets a folder v<version>, or the package")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	err := r.prepare(*platforms)
	switch {
	case err != nil:
	case *deb:
		err = r.do(ctx, []step{{"programs", r.programs}, {"manual", r.manual}, {"package", r.debian}})
	default:
		err = r.publish(ctx)
	}
	if err != nil {
		log.Fatal(err)
	}
}

// prepare checks what is asked for, before anything takes time.
func (r *release) prepare(platforms string) error {
	var err error
	if r.platforms, err = parsePlatforms(platforms); err != nil {
		return err
	}
	if r.date, err = sourceDate(); err != nil {
		return err
	}
	// the tools that make parts of it go by that too
	if err = os.Setenv("SOURCE_DATE_EPOCH", strconv.FormatInt(r.date.Unix(), 10)); err != nil {
		return err
	}
	r.key, err = newSigner(os.Getenv("RELEASE_KEY"))
	return err
}

// sourceDate is when the sources were last changed, by what Debian and others agreed on.
func sourceDate() (time.Time, error) {
	text := os.Getenv("SOURCE_DATE_EPOCH")
	if text == "" {
		said, err := exec.Command("git", "log", "-1", "--format=%ct").Output()
		if err != nil {
			return time.Time{}, errors.New("there is no git to ask for the date of the sources: set SOURCE_DATE_EPOCH to it, in seconds")
		}
		text = strings.TrimSpace(string(said))
	}
	seconds, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		return time.Time{}, fmt.Errorf("SOURCE_DATE_EPOCH: %w", err)
	}
	return time.Unix(seconds, 0).UTC(), nil
}

// do takes steps, with a folder for what they hand on.
func (r *release) do(ctx context.Context, steps []step) error {
	var err error
	if r.work, err = os.MkdirTemp("", "millrace-release-"); err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(r.work) }() // a temporary folder that stays harms nobody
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
	// addresses may stand in a script as they are.
	addresses = regexp.MustCompile(`^https?://[0-9A-Za-z._~:/%\[\]@-]+$`)
)

// publish makes the whole release. Its folder gets its name when it is complete.
func (r *release) publish(ctx context.Context) error {
	if r.version = strings.TrimPrefix(r.version, "v"); !versions.MatchString(r.version) {
		return fmt.Errorf("%q is no version: make release VERSION=0.9.0", r.version)
	}
	if r.url = strings.TrimSuffix(r.url, "/"); !addresses.MatchString(r.url) {
		return fmt.Errorf("%q is no address of a web server: http://10.0.0.7:8000", r.url)
	}
	whole := filepath.Join(r.out, "v"+r.version)
	latest := filepath.Join(r.out, "latest")
	r.out = whole + ".new"
	err := errors.Join(os.RemoveAll(r.out), os.MkdirAll(r.out, 0o755))
	if err == nil {
		err = r.do(ctx, []step{
			{"programs", r.programs}, {"manual", r.manual}, {"archives", r.archives}, {"packages", r.packages}, {"apt repository", r.repository},
			{"image", r.image}, {"chart", r.chart}, {"parts list", r.parts}, {"notes", r.notes}, {"checksums", r.checksums}, {"install.sh", r.installer},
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
		log.Print("nothing is signed, as RELEASE_KEY is not set: docs/deployment.md says how to make one")
	}
	log.Printf("%s has release %s: serve the folder that it is in, or upload its files", whole, r.version)
	return nil
}

// write writes a file of the release.
func (r *release) write(name, text string) error {
	return os.WriteFile(filepath.Join(r.out, name), []byte(text), 0o644)
}

// run runs a command with more environment, and shows what it says if it fails.
func run(ctx context.Context, env []string, name string, args ...string) error {
	c := exec.CommandContext(ctx, name, args...)
	c.Env = append(os.Environ(), env...)
	if said, err := c.CombinedOutput(); err != nil {
		return fmt.Errorf("%s %s: %w\n%s", name, strings.Join(args, " "), err, said)
	}
	return nil
}
