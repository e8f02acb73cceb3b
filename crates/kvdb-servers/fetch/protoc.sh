# shellcheck shell=bash
# The compiler of etcd's protocol: the system's protoc, else the crate protox, which takes the same arguments.

PROTOX=0.10.0

provide_protoc() {
    local system
    system=$(type -P protoc)
    # Our own two commands would call themselves.
    [[ ! $system -ef $HERE/protoc && ! $system -ef $DEST/bin/protoc ]] || system=
    { [ -n "$system" ] && try "$system" forward protoc "$system"; } || try 'the crate protox' build_protox || return
    mkdir -p "$DEST/bin" && ln -sfn ../protoc/usr/bin/protoc "$DEST/bin/protoc"
}

# Fails for a protoc that lacks its include files.
protoc_version() {
    "$1/usr/bin/protoc" -I "$HERE/fetch" -o /dev/null "$HERE/fetch/probe.proto" || return
    if [ -e "$1/.installed" ]; then program_version "$1"; else printf '%s\n' "$PROTOX"; fi
}

# A build script may be the caller. Its cargo has locked its directories, and its flags may be for another target.
build_protox() {
    printf 'fetch.sh: there is no usable protoc, so the crate protox is built once\n' >&2
    unset CARGO_BUILD_TARGET CARGO_ENCODED_RUSTFLAGS RUSTFLAGS RUSTC_WORKSPACE_WRAPPER
    CARGO_BUILD_BUILD_DIR=$WORK/protox CARGO_PROFILE_DEV_DEBUG=0 quietly "${CARGO:-cargo}" install "protox@$PROTOX" \
        --locked --debug --features bin --target-dir "$WORK/protox" --root "$NEW/usr" &&
        mv "$NEW/usr/bin/protox" "$NEW/usr/bin/protoc"
}
