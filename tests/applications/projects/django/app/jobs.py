from pathlib import Path


def make_preview(path):
    Path(f"{path}.preview").write_text(Path(path).read_text().upper())
