// gc
