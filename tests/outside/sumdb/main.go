// Verifies an archive's public files with Go's checksum database packages, which share no code with this project.
package main

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/mod/sumdb/note"
	"golang.org/x/mod/sumdb/tlog"
)

const height = 8

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// public is the folder, as a tlog.TileReader.
type public string

func (p public) read(name string) []byte { return must(os.ReadFile(filepath.Join(string(p), name))) }

// tile reads from C2SP's paths, which have no height, and "entries" in place of "data".
func (p public) tile(tile tlog.Tile) []byte {
	return p.read(strings.NewReplacer("tile/8/data/", "tile/entries/", "tile/8/", "tile/").Replace(tile.Path()))
}

func (p public) Height() int                     { return height }
func (p public) SaveTiles([]tlog.Tile, [][]byte) {}

func (p public) ReadTiles(tiles []tlog.Tile) (data [][]byte, _ error) {
	for _, tile := range tiles {
		data = append(data, p.tile(tile))
	}
	return data, nil
}

// signedTree returns the checkpoint if enough keys of one epoch signed it, for a size within that epoch.
func signedTree(p public) tlog.Tree {
	var listed struct {
		Origin string
		Epochs []struct {
			First  int64  `json:"first_size"`
			Last   *int64 `json:"last_size"`
			Needed int    `json:"signatures_needed"`
			Keys   []struct{ Key string }
		}
	}
	check(json.Unmarshal(p.read("keys.json"), &listed))
	for _, epoch := range listed.Epochs {
		var verifiers []note.Verifier
		for _, each := range epoch.Keys {
			verifiers = append(verifiers, must(note.NewVerifier(each.Key)))
		}
		opened, err := note.Open(p.read("checkpoint"), note.VerifierList(verifiers...))
		if err != nil || len(opened.Sigs) < epoch.Needed {
			continue
		}
		lines := strings.Split(opened.Text, "\n")
		size := must(strconv.ParseInt(lines[1], 10, 64))
		if lines[0] == listed.Origin && epoch.First <= size && (epoch.Last == nil || size <= *epoch.Last) {
			return tlog.Tree{N: size, Hash: must(tlog.ParseHash(lines[2]))}
		}
	}
	log.Fatal("too few replicas signed the checkpoint")
	return tlog.Tree{}
}

func main() {
	p := public(filepath.Join(os.Args[1], "public"))
	tree := signedTree(p)
	hashes := tlog.TileHashReader(tree, p)
	var bundle []byte
	for index := int64(0); index < tree.N; index++ {
		if index%256 == 0 {
			width := tree.N - index
			if width > 256 {
				width = 256
			}
			bundle = p.tile(tlog.Tile{H: height, L: -1, N: index / 256, W: int(width)})
		}
		end := 2 + int(binary.BigEndian.Uint16(bundle))
		entry, old := bundle[2:end], index+1
		bundle = bundle[end:]
		included := must(tlog.ProveRecord(tree.N, index, hashes))
		check(tlog.CheckRecord(included, tree.N, tree.Hash, index, tlog.RecordHash(entry)))
		continued := must(tlog.ProveTree(tree.N, old, hashes))
		check(tlog.CheckTree(continued, tree.N, tree.Hash, old, must(tlog.TreeHash(old, hashes))))
	}
	fmt.Printf("valid: the checkpoint, and inclusion and consistency at each of its %d entries\n", tree.N)
}
