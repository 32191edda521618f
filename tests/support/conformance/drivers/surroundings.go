// The resolver of the Go driver, as its "surround" command sets it.
package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"io"
	"net"
	"sync/atomic"
)

type surroundings struct {
	command
	ended chan struct{}
}

var surrounding atomic.Pointer[surroundings]

// The resolver asks no real name server: each query goes through a pipe to respondToQuery.
func init() {
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		client, server := net.Pipe()
		go respondToQuery(server)
		return client, nil
	}}
	surrounding.Store(&surroundings{ended: make(chan struct{})})
}

func surround(c command) {
	close(surrounding.Swap(&surroundings{c, make(chan struct{})}).ended)
}

// respondToQuery speaks DNS over TCP (RFC 1035), and gives every name the same IPv4 addresses.
func respondToQuery(conn net.Conn) {
	const headerBytes, flagsAt, codeAt, answersAt, additionalsAt = 12, 2, 3, 7, 11
	const isResponse, canRecurse, serverFailure, typeA = 0x80, 0x80, 2, 1
	defer conn.Close()
	var size uint16
	if binary.Read(conn, binary.BigEndian, &size) != nil {
		return
	}
	query := make([]byte, size)
	if _, err := io.ReadFull(conn, query); err != nil {
		return
	}
	state := surrounding.Load()
	if state.Trouble == "hanging DNS" {
		<-state.ended
	}
	typeAt := headerBytes + bytes.IndexByte(query[headerBytes:], 0) + 1
	response := query[:typeAt+4] // the header and the question
	response[flagsAt] |= isResponse
	response[codeAt], response[additionalsAt] = canRecurse, 0
	if state.Trouble == "failing DNS" {
		response[codeAt] |= serverFailure
	} else if binary.BigEndian.Uint16(query[typeAt:]) == typeA {
		for _, address := range state.Addresses {
			response[answersAt]++
			// The question's name, type A, class IN, no time to live, and four bytes.
			response = append(response, 0xc0, headerBytes, 0, typeA, 0, 1, 0, 0, 0, 0, 0, 4)
			response = append(response, net.ParseIP(address).To4()...)
		}
	}
	conn.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(response))), response...))
}
