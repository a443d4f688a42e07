export default {
  base: "./",
  build: {
    outDir: "../bundle/dist",
    emptyOutDir: true,
    // The crate embeds one flat directory, and the CSP forbids data: URIs.
    assetsDir: "",
    assetsInlineLimit: 0,
    license: { fileName: "licenses.txt" },
    rolldownOptions: {
      // "use client" in the libraries means nothing without server rendering.
      onLog: (level, log, print) => log.code === "MODULE_LEVEL_DIRECTIVE" || print(level, log),
    },
  },
};
