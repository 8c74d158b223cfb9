package main

import (
	"archive/tar"
	"archive/zip"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"
)

// entry is a file in an archive.
type entry struct {
	name string
	mode fs.FileMode
	text []byte
}

// archives writes one archive per platform with the binary, license, man pages and shell
// completions.
func (r *release) archives(context.Context) error {
	beside, err := r.manualFiles()
	if err != nil {
		return err
	}
	for _, p := range r.platforms {
		program, err := os.ReadFile(r.binary(p))
		if err != nil {
			return err
		}
		files := append([]entry{{filepath.Base(r.binary(p)), 0o755, program}}, beside...)
		name, pack := fmt.Sprintf("millrace_%s_%s_%s", r.version, p.os, p.arch), writeTar
		if p.os == "windows" {
			name, pack = name+".zip", writeZip
		} else {
			name += ".tar.gz"
		}
		if err := r.pack(name, pack, files); err != nil {
			return err
		}
	}
	return nil
}

// manualFiles returns the license, man pages and shell completions as archive entries.
func (r *release) manualFiles() ([]entry, error) {
	license, err := os.ReadFile("LICENSE")
	files := []entry{{"LICENSE", 0o644, license}}
	manual := os.DirFS(r.manualDir())
	return files, errors.Join(err, fs.WalkDir(manual, ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		text, err := fs.ReadFile(manual, name)
		files = append(files, entry{name, 0o644, text})
		return err
	}))
}

// pack writes files to an archive in the release directory, using the given format function.
func (r *release) pack(name string, pack func(io.Writer, time.Time, []entry) error, files []entry) error {
	f, err := os.Create(filepath.Join(r.out, name))
	if err != nil {
		return err
	}
	return errors.Join(pack(f, r.date, files), f.Close())
}

func writeTar(w io.Writer, date time.Time, files []entry) error {
	z := gzip.NewWriter(w)
	t := tar.NewWriter(z)
	for _, e := range files {
		if err := t.WriteHeader(&tar.Header{Name: e.name, Mode: int64(e.mode), Size: int64(len(e.text)), ModTime: date}); err != nil {
			return err
		}
		if _, err := t.Write(e.text); err != nil {
			return err
		}
	}
	return errors.Join(t.Close(), z.Close())
}

func writeZip(w io.Writer, date time.Time, files []entry) error {
	z := zip.NewWriter(w)
	for _, e := range files {
		f, err := z.CreateHeader(&zip.FileHeader{Name: e.name, Method: zip.Deflate, Modified: date})
		if err != nil {
			return err
		}
		if _, err := f.Write(e.text); err != nil {
			return err
		}
	}
	return z.Close()
}
