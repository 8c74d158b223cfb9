package datadir

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/platform/vfs/memdisk"
	"github.com/millrace-mq/millrace/internal/store/feature"
	"github.com/millrace-mq/millrace/test/support/faultydisk"

	"github.com/millrace-mq/millrace/internal/platform/vfs"
)

func must[T any](t *testing.T) func(T, error) T {
	return func(v T, err error) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// put creates a file with the given text.
func put(t *testing.T, fs vfs.FS, name, text string) {
	t.Helper()
	f := must[vfs.File](t)(fs.Create(name))
	must[int](t)(f.WriteAt([]byte(text), 0))
	check(t, f.Sync())
	check(t, f.Close())
}

func get(t *testing.T, fs vfs.FS, name string) []byte {
	t.Helper()
	f := must[vfs.File](t)(fs.Open(name))
	b := make([]byte, 1000)
	n, err := f.ReadAt(b, 0)
	if !errors.Is(err, io.EOF) {
		check(t, err)
	}
	check(t, f.Close())
	return b[:n]
}

// Only one process at a time can open a data directory, in any mode.
func TestDirectoryLockIsExclusive(t *testing.T) {
	fs := vfs.OS{}
	dir := t.TempDir()
	users := map[string]func() (*Dir, error){
		"a node":    func() (*Dir, error) { return Open(fs, dir) },
		"a check":   func() (*Dir, error) { return OpenReadOnly(fs, dir) },
		"a restore": func() (*Dir, error) { return BeginRestore(fs, dir) },
	}
	check(t, must[*Dir](t)(Open(fs, dir)).Close())
	for _, first := range []string{"a node", "a check"} {
		d := must[*Dir](t)(users[first]())
		for second, take := range users {
			if _, err := take(); !errors.Is(err, vfs.ErrLocked) {
				t.Errorf("%s beside %s: %v", second, first, err)
			}
		}
		check(t, d.Close())
	}
	dir = t.TempDir()
	d := must[*Dir](t)(BeginRestore(fs, dir))
	for second, take := range users {
		if _, err := take(); !errors.Is(err, vfs.ErrLocked) {
			t.Errorf("%s beside a restore: %v", second, err)
		}
	}
	check(t, d.Close())
}

func TestFormat(t *testing.T) {
	newer := fmt.Sprintf(formatText, Format+1)
	for text, ok := range map[string]bool{
		FormatText():                                                     true,
		"millrace data directory, format 1\n":                            false,
		"millrace data directory, format 4\n":                            false,
		"millrace data directory, format 9\nfeature level 0\n":           false,
		"millrace data directory, format 10\nfeature level 0\n":          true,
		"millrace data directory, format 11\nfeature level 0\n":          true,
		fmt.Sprintf(formatText+levelText, Format, feature.Base):          true,
		fmt.Sprintf(formatText+levelText, Format, feature.Supported()+1): false,
		newer:                                false,
		"millrace data directory, format \n": false,
		"":                                   false,
		"something":                          false,
	} {
		fs := memdisk.New()
		check(t, fs.MkdirAll("/d"))
		put(t, fs, "/d/FORMAT", text)
		d, err := Open(fs, "/d")
		_, lookErr := lookAfter(fs, d, err)
		if ok != (err == nil) || !ok && !errors.Is(err, ErrFormat) || ok != (lookErr == nil) {
			t.Errorf("%q: Open %v, Look %v", text, err, lookErr)
		}
		// A successful Open upgrades FORMAT, so that older versions refuse the directory.
		if got := string(get(t, fs, "/d/FORMAT")); ok && got != FormatText() || !ok && got != text {
			t.Errorf("%q became %q", text, got)
		}
		if text == newer && !strings.Contains(err.Error(), fmt.Sprintf("format %d, and this version supports formats up to %d", Format+1, Format)) {
			t.Errorf("%v", err)
		}
	}
}

// lookAfter closes the directory if Open succeeded, then calls OpenReadOnly on it.
func lookAfter(fs vfs.FS, open *Dir, err error) (*Dir, error) {
	if err == nil {
		if err := open.Close(); err != nil {
			return nil, err
		}
	}
	return OpenReadOnly(fs, "/d")
}

// The directory of a development build is refused, and no file in it changes.
func TestDevelopmentBuildIsRefused(t *testing.T) {
	for name, files := range map[string]map[string]string{
		"format 5":              {"FORMAT": "millrace data directory, format 5\nfeature level 3\n", "log/00000001.seg": "log"},
		"log without FORMAT":    {"log/00000001.seg": "log"},
		"tables without FORMAT": {"state/000004.sst": "table"},
	} {
		fs := memdisk.New()
		check(t, errors.Join(fs.MkdirAll("/d/log"), fs.MkdirAll("/d/state")))
		files[LockFile] = ""
		for file, text := range files {
			put(t, fs, "/d/"+file, text)
		}
		before := must[[]string](t)(fs.List("/d"))
		for _, open := range []func(vfs.FS, string) (*Dir, error){Open, OpenReadOnly} {
			if _, err := open(fs, "/d"); !errors.Is(err, ErrFormat) || !strings.Contains(err.Error(), "development build") {
				t.Errorf("%s: %v", name, err)
			}
		}
		if after := must[[]string](t)(fs.List("/d")); !slices.Equal(after, before) {
			t.Errorf("%s: the entries %v became %v", name, before, after)
		}
		for file, text := range files {
			if got := string(get(t, fs, "/d/"+file)); got != text {
				t.Errorf("%s: %s became %q", name, file, got)
			}
		}
	}
}

// Open adds FORMAT to a new directory, and OpenReadOnly does not.
func TestOnlyOpenAddsMissingFormatFile(t *testing.T) {
	fs := memdisk.New()
	check(t, fs.MkdirAll("/d/log")) // an aborted restore can leave this directory
	if _, err := OpenReadOnly(fs, "/d"); !errors.Is(err, ErrFormat) || slices.Contains(must[[]string](t)(fs.List("/d")), FormatFile) {
		t.Errorf("a new directory: %v", err)
	}
	check(t, must[*Dir](t)(Open(fs, "/d")).Close())
	check(t, must[*Dir](t)(OpenReadOnly(fs, "/d")).Close())
	check(t, fs.MkdirAll("/other"))
	if _, err := OpenReadOnly(fs, "/other"); !errors.Is(err, ErrFormat) {
		t.Errorf("a folder of something else: %v", err)
	}
	if _, err := OpenReadOnly(fs, "/none"); !errors.Is(err, vfs.ErrNotExist) {
		t.Errorf("no folder: %v", err)
	}
}

// A directory cannot be opened until its restore is complete, even after a power cut at any point.
func TestUnfinishedRestoreBlocksOpen(t *testing.T) {
	fs := memdisk.New()
	check(t, fs.MkdirAll("/used"))
	put(t, fs, "/used/x", "")
	if _, err := BeginRestore(fs, "/used"); !errors.Is(err, ErrNotEmpty) {
		t.Errorf("a folder in use: %v", err)
	}
	restore := func(fs vfs.FS) error {
		d, err := BeginRestore(fs, "/a/d")
		if err != nil {
			return err
		}
		f, err := fs.Create("/a/d/FORMAT")
		if err == nil {
			_, err = f.WriteAt([]byte(FormatText()), 0)
		}
		if err == nil {
			err = f.Sync()
		}
		if err == nil {
			err = d.FinishRestore()
		}
		return errors.Join(err, d.Close())
	}
	for cut := 1; ; cut++ {
		faulty := faultydisk.New(uint64(cut))
		faulty.CutPower(cut)
		failed := restore(faulty)
		for range 4 {
			found := faulty.Crash()
			d, err := OpenReadOnly(found, "/a/d")
			switch {
			case err == nil:
				check(t, d.Close())
				names := fmt.Sprint(must[[]string](t)(found.List("/a/d")))
				if !strings.Contains(names, FormatFile) {
					t.Errorf("cut %d: complete, and has %s", cut, names)
				}
			case failed == nil:
				t.Errorf("cut %d: restored, and then: %v", cut, err)
			case !errors.Is(err, ErrRestoring) && !errors.Is(err, vfs.ErrNotExist) && !errors.Is(err, ErrFormat):
				t.Errorf("cut %d: %v", cut, err)
			}
		}
		if failed == nil {
			break
		}
	}
}

// Open succeeds after a power cut at any point of creating the directory.
func TestOpenAfterAnyPowerCut(t *testing.T) {
	for cut := 1; ; cut++ {
		faulty := faultydisk.New(uint64(cut))
		faulty.CutPower(cut)
		d, err := Open(faulty, "/a/d")
		for range 4 {
			again, after := Open(faulty.Crash(), "/a/d")
			if after != nil {
				t.Fatalf("cut %d: %v", cut, after)
			}
			check(t, again.Close())
		}
		if err == nil {
			check(t, d.Close())
			break
		}
	}
}
