"""The data model: IDs, specs, objects, task lifecycle, codec and errors. Contains no cluster logic."""
