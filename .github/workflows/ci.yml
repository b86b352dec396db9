# Runs the gate for every change, and all tests every night. For a tag such as v0.3.0, runs both,
# builds the release and publishes it.
# CONTRIBUTING.md names the settings that the repository needs.
name: CI

on:
  pull_request:
  push:
    branches: [main]
    tags: ["v*"]
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    strategy:
      fail-fast: false
      matrix:
        tier: >-
          ${{ fromJSON((github.ref_type == 'tag' || github.event_name == 'schedule'
          || github.event_name == 'workflow_dispatch') && '["gate", "full"]' || '["gate"]') }}
    timeout-minutes: ${{ matrix.tier == 'full' && 180 || 40 }}
    # .ci/run needs Debian and root. The full run mounts disks and starts a container engine, whose
    # files must be on a volume.
    container:
      image: node:26-bookworm
      options: --privileged --init
      volumes: [/tmp]
    steps:
      # The tests of upgrades run earlier commits.
      - uses: actions/checkout@v5
        with: { fetch-depth: 0, persist-credentials: false }
      - uses: mamba-org/setup-micromamba@v2
        with: { micromamba-binary-path: /usr/local/bin/micromamba, init-shell: none }
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: FLOTILLA_TEST_INSTALLS=all .ci/run ${{ matrix.tier }}

  build:
    if: github.ref_type == 'tag'
    strategy:
      matrix:
        include:
          - { runner: ubuntu-24.04, artifact: release, options: "" }
          - { runner: ubuntu-24.04-arm, artifact: release-arm64, options: --only-native }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    outputs:
      image: ${{ steps.release.outputs.image }}
    steps:
      - uses: actions/checkout@v5
        with: { fetch-depth: 0, persist-credentials: false }
      - uses: actions/setup-node@v5
        with: { node-version: 26 }
      - uses: mamba-org/setup-micromamba@v2
        with: { init-shell: none }
      - id: release
        env: { OPTIONS: "${{ matrix.options }}" }
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY_OWNER,,}/flotilla
          echo "image=$image" >>"$GITHUB_OUTPUT"
          npm run release -- --tag "$GITHUB_REF_NAME" --out "$RUNNER_TEMP/release" \
            --repository "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" --image "$image" ${OPTIONS:+"$OPTIONS"}
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.artifact }}
          path: ${{ runner.temp }}/release
          if-no-files-found: error

  publish:
    needs: [test, build]
    runs-on: ubuntu-24.04
    environment: release
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
      IMAGE: ${{ needs.build.outputs.image }}
    steps:
      - uses: actions/download-artifact@v5
        with: { name: release }
      - uses: actions/download-artifact@v5
        with: { name: release-arm64, path: arm64 }
      - name: Join the files of both architectures
        run: |
          cat arm64/SHA256SUMS >>SHA256SUMS
          mv arm64/flotilla* .
          rm -r arm64
          sha256sum --check SHA256SUMS
      - name: Push the image and the chart
        run: |
          version=${GITHUB_REF_NAME#v}
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          push() {
            docker load --input "$1"
            docker tag "flotilla:$version" "$2"
            docker push "$2"
          }
          push "flotilla-image-$version.tar.gz" "$IMAGE:$version-amd64"
          push "flotilla-image-$version-arm64.tar.gz" "$IMAGE:$version-arm64"
          docker buildx imagetools create --tag "$IMAGE:$version" "$IMAGE:$version"-{amd64,arm64}
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          helm push "flotilla-chart-$version.tgz" "oci://${IMAGE%/*}/charts"
      - name: Create the release with all files
        run: gh release create "$GITHUB_REF_NAME" ./* --verify-tag --notes "See CHANGELOG.md."

  publish-packages:
    if: vars.PUBLISH_PACKAGES == 'true'
    needs: publish
    runs-on: ubuntu-24.04
    environment: release
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v5
        with: { name: release }
      - uses: actions/setup-node@v5
        with: { node-version: 26 }
      - name: Publish to npm
        run: |
          version=${GITHUB_REF_NAME#v}
          for name in flotilla flotilla-client; do
            # npm refuses a version twice, which would end a repeated job here.
            [[ $(npm view "$name@$version" version) == "$version" ]] ||
              npm publish "./$name-$version.tgz"
          done
      - run: mkdir dist && mv ./*.whl dist
      - uses: pypa/gh-action-pypi-publish@release/v1
