#!/usr/bin/env bash
# github.com/gdamore/tcell/v3 v3.6.0: when NO_COLOR is set, a cell with a dark foreground color is drawn in
# reverse video instead of as plain text. Green text, commonly used for a healthy status, appears as a bright
# block, while bright green appears as plain text. Workaround: do not set colors when Colors() returns 0.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

cat >want <<'EOF'
green: reverse video
bright green: plain
no colour: plain
EOF
cat >main.go <<'EOF'
package main

import (
	"os"

	"github.com/gdamore/tcell/v3"
	"github.com/gdamore/tcell/v3/color"
)

func main() {
	screen, err := tcell.NewScreen()
	if err != nil {
		panic(err)
	}
	if err := screen.Init(); err != nil {
		panic(err)
	}
	style := tcell.StyleDefault
	switch os.Args[1] {
	case "green":
		style = style.Foreground(color.PaletteColor(2))
	case "bright green":
		style = style.Foreground(color.PaletteColor(10))
	}
	screen.PutStrStyled(0, 0, "running", style)
	screen.Show()
	screen.Fini()
}
EOF
go mod init example.com/show >log 2>&1 && go get github.com/gdamore/tcell/v3@v3.6.0 >>log 2>&1 && go build -mod=mod -o show . >>log 2>&1 || { cat log; exit 1; }
for style in green 'bright green' 'no colour'; do
  NO_COLOR=1 TERM=xterm-256color timeout 20 script -qec "./show '$style'" out </dev/null >/dev/null
  look=plain
  if grep -q $'\e\\[[0-9;]*7m[^\e]*running' out; then look='reverse video'; fi
  echo "$style: $look"
done | tee got
diff want got && echo 'as described'
